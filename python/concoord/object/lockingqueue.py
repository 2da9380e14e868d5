"""A queue whose items are leased until they are consumed."""

from concoord.object import LockingQueue as LockingQueue
