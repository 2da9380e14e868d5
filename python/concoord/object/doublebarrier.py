"""A double barrier."""

from concoord.object import DoubleBarrier as DoubleBarrier
