"""The proxy of a PriorityQueue."""

from concoord.proxy import PriorityQueue as PriorityQueue
