"""Classes for the tests of the notes that a worker takes for the history."""

import sys

import concoord
from concoord.threadingobject.dlock import DLock

LONG_NAME = "Long" * 100
globals()[LONG_NAME] = type(LONG_NAME, (), {})


@concoord.recorded
class Door:
    def __init__(self):
        self.lock = DLock()

    def acquire(self, _concoord_command):
        return self.lock.acquire(_concoord_command)

    def await_end(self, session):
        concoord.call_when_lost(session, "take", session)

    def take(self, value):
        pass

    @concoord.unrecorded
    def take_secret(self, value):
        pass

    @concoord.atomic
    def pass_to(self, name, value):
        concoord.get(Door, name).take(value)

    @concoord.atomic
    def pass_texts(self, count):
        texts = ["\N{LOCK}" * 600] * 600
        for _ in range(count):
            concoord.get(Door, "other").take(texts)

    @concoord.atomic
    def pass_objects(self, count):
        objects = [globals()[LONG_NAME]()] * 600
        for _ in range(count):
            concoord.get(Door, "other").take(objects)

    @concoord.atomic
    def leaks(self):
        other = concoord.get(Door, "other")
        other.take(["text", b"bytes"])
        before = sys.getallocatedblocks()
        for _ in range(2000):
            other.take(["text", b"bytes"])
        return sys.getallocatedblocks() - before > 1000

    @concoord.atomic
    def churn(self, count):
        for _ in range(count):
            concoord.get(Door, "<churned>").take(None)
            concoord.remove(concoord.get(Door, "<churned>"))


@concoord.recorded
class Mourner:
    def __init__(self):
        self.reaction = None

    def react(self, reaction):
        self.reaction = reaction

    @concoord.atomic
    def __concoord_lost__(self, session):
        if self.reaction == "raise":
            raise KeyError(session)
        if self.reaction == "call":
            concoord.get(Door, "other").take(session)
        return self.reaction == "return" or None
