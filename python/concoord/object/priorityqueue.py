"""A queue that returns the smallest item first."""

from concoord.object import PriorityQueue as PriorityQueue
