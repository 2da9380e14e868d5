"""The proxy of a Barrier."""

from concoord.proxy import Barrier as Barrier
