"""The proxy of a BoundedSemaphore."""

from concoord.proxy import BoundedSemaphore as BoundedSemaphore
