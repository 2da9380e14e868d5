"""The proxy of a CountDownLatch."""

from concoord.proxy import CountDownLatch as CountDownLatch
