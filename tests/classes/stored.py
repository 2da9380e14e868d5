"""Classes for the tests of objects in the store."""

import contextlib
import os
import random
import signal
import time

import concoord
from concoord.threadingobject.dlock import DLock
from concoord.threadingobject.dsemaphore import DSemaphore

NOTHING = object()


class Account:
    """Has all that a round trip through pickle may change."""

    def __init__(self):
        self.tags = set()
        self.slot = NOTHING
        self.lock = DLock()
        self.permits = DSemaphore(2)
        self.notes = []
        self.value = None

    def tag(self, *tags):
        self.tags.update(tags)
        return list(self.tags)

    def untag(self, count):
        return [self.tags.pop() for _ in range(min(count, len(self.tags)))]

    def swap(self):
        was_empty, self.slot = self.slot is NOTHING, NOTHING
        return was_empty

    def later(self, seconds):
        return concoord.call_later(seconds, "note", "timer")

    def dated(self, when):
        return concoord.call_at(when, "note", "dated")

    def cancel(self, number):
        return concoord.cancel_later(number)

    def watch(self, _concoord_command):
        session = _concoord_command.client.session
        return concoord.call_when_lost(session, "note", f"lost {session}")

    def note(self, text):
        self.notes.append((text, random.random(), next(iter(self.tags), None)))

    def acquire(self, which, _concoord_command):
        return getattr(self, which).acquire(_concoord_command)

    def release(self, which):
        with contextlib.suppress(RuntimeError):
            getattr(self, which).release()

    def keep(self, value):
        self.value = value

    def fill(self, size):
        self.value = [os.urandom(64) * (size // 64)]

    def ignore_signal(self, number):
        signal.signal(number, lambda *_: None)

    def tie(self, size):
        self.value = [self, b"x" * size]

    def save_slowly(self):
        self.notes.append(Slow())

    def spoil(self, how):
        self.value = (lambda: how) if how == "dump" else Unloadable(1, 2)

    @concoord.readonly
    def look(self):
        return list(self.tags), self.slot is NOTHING, self.notes

    @concoord.readonly
    def texts(self):
        return [text for text, _, _ in self.notes]


class Slow:
    def __getstate__(self):
        time.sleep(0.5)


class Unloadable(Exception):  # noqa: N818
    def __init__(self, one, two):
        super().__init__(one + two)


class Hooked:
    """Its own format draws random numbers when it is loaded."""

    def __init__(self):
        self.salt = random.random()
        self.lost = []

    def draw(self):
        return random.random(), self.lost

    @concoord.readonly
    def look(self):
        return self.lost

    def __concoord_lost__(self, session):
        self.lost.append(session)

    def __concoord_snapshot__(self):
        return self.lost

    def __concoord_restore__(self, lost):
        random.random()
        self.lost = lost


class Dated(Account):
    def __init__(self):
        super().__init__()
        self.dated(1_900_000_000)
