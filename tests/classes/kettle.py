"""A hosted class that gives durations as text."""

import concoord
from concoord import object as local


class Kettle:
    def __init__(self):
        self.boiled = 0
        concoord.call_later("1h", "boil")

    def start(self, after):
        concoord.call_later(after, "boil")

    def boil(self):
        self.boiled += 1
        return self.boiled

    def try_lock(self, timeout):
        return local.Lock().acquire(timeout=timeout)
