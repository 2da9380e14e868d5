"""A queue whose items become available after a delay."""

from concoord.object import DelayQueue as DelayQueue
