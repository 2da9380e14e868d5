"""A class that shows the time of its cluster, and whose work takes a known time."""

import threading
import time

import concoord


@concoord.recorded
class Timekeeper:
    def __init__(self):
        self.items = set()
        self.rings = 0

    def work(self, item, seconds=0.0, _ballast=b""):
        self.ponder(seconds)
        self.items.add(item)

    @concoord.readonly
    def ponder(self, seconds):
        # Wait instead of computing, so that other replicas on this machine keep their processor.
        lock = threading.Lock()
        lock.acquire()
        lock.acquire(timeout=seconds)

    @concoord.readonly
    def missing(self, items):
        return sorted(set(items) - self.items)

    def stamp(self):
        return time.time(), time.monotonic()

    @concoord.readonly
    def peek(self):
        return time.time(), time.monotonic()

    def ring_in(self, seconds):
        concoord.call_at(time.time() + seconds, "_ring")

    def _ring(self):
        self.rings += 1

    @concoord.readonly
    def count_rings(self):
        return self.rings

    def tick(self, seconds):
        """Work for `seconds`, and set a timer that calls this method again, forever."""
        self.ponder(seconds)
        self.rings += 1
        concoord.call_later(seconds, "tick", seconds)
