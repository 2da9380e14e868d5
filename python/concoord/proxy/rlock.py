"""The proxy of an RLock."""

from concoord.proxy import RLock as RLock
