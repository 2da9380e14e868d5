"""A reentrant lock."""

from concoord.object import RLock as RLock
