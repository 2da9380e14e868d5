"""A hosted class whose objects a test can make unpicklable, or different on each replica."""

from __future__ import annotations

import os
import ssl

import concoord

UNSAVED = "LOCKERS_UNSAVED"
"""If this environment variable is set, pickling a `Fragile` fails."""


class Fragile:
    def __reduce__(self):
        if os.environ.get(UNSAVED):
            raise OSError("not on this host")
        return Fragile, ()


class Locker:
    by_code = concoord.Index("code", unique=True)

    def __init__(self):
        self.code = None
        self.notes = concoord.SortedDict()
        self.tickets = None
        self.rung = []
        self.ballast = b""

    def scramble(self):
        """Change the record, the index, the items and the timers, differently on each replica."""
        self.code = ssl.RAND_bytes(8).hex()
        self.notes[self.code] = "changed"
        concoord.call_later(3600, "ring", self.code)

    def ring(self, code):
        self.rung.append(code)

    def crash(self):
        os.abort()

    def grow(self):
        self.ballast += bytes(2 << 20)

    def add_fragile(self):
        self.fragile = Fragile()

    def open_counter(self):
        self.tickets = (number for number in range(1000))

    def next_ticket(self):
        return next(self.tickets)

    def close_counter(self):
        self.tickets = None

    @concoord.readonly
    def contents(self):
        return self.code, list(self.notes), len(self.ballast)

    @concoord.readonly
    def rings(self):
        return self.rung
