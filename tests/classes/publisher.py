"""A class that emits events in every place where a method can run."""

from __future__ import annotations

import contextlib
import os

import concoord
from concoord.exception import BlockingReturn, UnblockingReturn


class Publisher:
    def __init__(self, greeting: object = None) -> None:
        self.count = 0
        if greeting:
            concoord.emit(greeting)

    def say(self, *values: object) -> None:
        for value in values:
            concoord.emit(value)

    def next(self) -> int:
        self.count += 1
        concoord.emit(self.count)
        return self.count

    def say_and_fail(self, value: object) -> None:
        concoord.emit(value)
        raise KeyError(value)

    def say_and_crash(self) -> None:
        concoord.emit("crash")
        os.abort()

    def say_and_change(self) -> None:
        value = [1]
        concoord.emit(value)
        value.append(2)

    def say_many(self, count: int, size: int) -> None:
        self.say(*[bytes(size)] * count)

    def say_unsendable(self) -> None:
        concoord.emit(lambda: None)

    def return_unsendable(self) -> object:
        concoord.emit("unsendable")
        return lambda: None

    def say_and_go(self) -> None:
        concoord.emit("gone")
        concoord.remove_self()

    def later(self, method: str, value: object) -> None:
        concoord.call_later(1, method, value)

    def when_lost(self) -> None:
        concoord.call_when_lost(concoord.caller().session, "say", "lost")

    def wait(self, _concoord_command) -> None:
        concoord.emit("waits")
        raise BlockingReturn

    def unblock(self) -> None:
        concoord.emit("unblocks")
        raise UnblockingReturn(None, {})

    def __concoord_cancelled__(self, _command) -> None:
        concoord.emit("cancelled")

    @concoord.readonly
    def look(self) -> None:
        getattr(concoord, "emit")("look")  # noqa: B009 - hidden from `concoord check`

    @concoord.atomic
    def relay(self, fails: bool) -> None:
        concoord.emit("before")
        other = concoord.get(Publisher, "other")
        other.say("inner")
        with contextlib.suppress(KeyError):
            other.say_and_fail("inner failure")
        with contextlib.suppress(KeyError):
            self._undone()
        concoord.emit("after")
        if fails:
            raise KeyError

    @concoord.atomic
    def _undone(self) -> None:
        self.say_and_fail("undone")


class Migrating(Publisher):
    def __concoord_migrate__(self) -> None:
        concoord.emit("migrated")
