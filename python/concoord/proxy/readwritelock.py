"""The proxy of a ReadWriteLock."""

from concoord.proxy import ReadWriteLock as ReadWriteLock
