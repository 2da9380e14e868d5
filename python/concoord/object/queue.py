"""A queue."""

from concoord.object import Queue as Queue
