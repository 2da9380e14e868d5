"""A counter that callers can wait for to reach zero."""

from concoord.object import CountDownLatch as CountDownLatch
