"""The proxy of a Semaphore."""

from concoord.proxy import Semaphore as Semaphore
