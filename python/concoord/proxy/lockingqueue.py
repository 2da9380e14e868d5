"""The proxy of a LockingQueue."""

from concoord.proxy import LockingQueue as LockingQueue
