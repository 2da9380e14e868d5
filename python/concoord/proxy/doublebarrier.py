"""The proxy of a DoubleBarrier."""

from concoord.proxy import DoubleBarrier as DoubleBarrier
