"""A class that shows the time of its cluster, and whose work takes a known time."""

import threading
import time

import concoord


class Timekeeper:
    def __init__(self):
        self.items = set()
        self.rings = 0

    def work(self, item, seconds=0.0, _ballast=b""):
        self.ponder(seconds)
        self.items.add(item)

    @concoord.readonly
    def ponder(self, seconds):
        # It stands for a computation, without taking the processor from other replicas.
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
        """Work in a chain of timers that never ends."""
        self.ponder(seconds)
        self.rings += 1
        concoord.call_later(seconds, "tick", seconds)
