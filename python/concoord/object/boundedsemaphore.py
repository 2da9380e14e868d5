"""A semaphore that can't be released more often than acquired."""

from concoord.object import BoundedSemaphore as BoundedSemaphore
