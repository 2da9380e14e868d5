"""A barrier."""

from concoord.object import Barrier as Barrier
