"""A semaphore."""

from concoord.object import Semaphore as Semaphore
