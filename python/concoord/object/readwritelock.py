"""A lock for many readers or one writer."""

from concoord.object import ReadWriteLock as ReadWriteLock
