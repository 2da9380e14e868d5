"""Classes for the tests of the records of the history."""

import dataclasses
import datetime
import decimal
import enum
import os

import concoord
from concoord.exception import BlockingReturn
from concoord.threadingobject.dlock import DLock


class Color(enum.Enum):
    RED = 1


@dataclasses.dataclass(slots=True)
class Price:
    amount: decimal.Decimal
    day: datetime.date


class Nosy:
    """Notices if the history looks at it."""

    looks = 0

    def __getattribute__(self, name):
        Nosy.looks += not name.startswith("__")  # concoord: ignore
        return super().__getattribute__(name)

    def __repr__(self):
        Nosy.looks += 1  # concoord: ignore
        return "nosy"


def losing_marks(method):
    def wrapper(self, *args):
        return method(self, *args)

    return wrapper


class Base:
    @concoord.unrecorded
    def overridden(self, secret):
        pass


@concoord.recorded
class Vault(Base):
    @concoord.unrecorded
    def __init__(self, secret=None):
        self.waiting, self.lock = [], DLock()

    def echo(self, value):
        return value

    def fail(self, text):
        raise KeyError(text)

    def crash(self, _secret):
        os._exit(1)

    @concoord.unrecorded
    def store(self, secret: str):
        return secret

    @concoord.unrecorded
    def reject(self, secret):
        raise ValueError(secret)

    @losing_marks
    @concoord.unrecorded
    def wrapped(self, secret):
        return secret

    def overridden(self, secret):
        return secret

    @concoord.atomic
    def relay(self, name, method, *args):
        return getattr(concoord.get(Vault, name), method)(*args)

    @concoord.atomic
    def relay_secret(self, name, method):
        getattr(concoord.get(Vault, name), method)("s3cret")

    @concoord.unrecorded
    @concoord.atomic
    def spread(self, name, secret):
        concoord.get(Vault, name).echo(secret)

    @concoord.atomic
    def spoil(self, name):
        concoord.get(Vault, name).echo(1)
        concoord.get(Vault, name).peek()
        concoord.remove(concoord.get(Vault, name))
        raise KeyError(name)

    @concoord.atomic
    def repeat(self, count):
        for _ in range(count):
            concoord.get(Vault, "repeated").echo(None)

    @concoord.readonly
    def peek(self):
        return Nosy.looks

    def later(self, method, *args):
        concoord.call_later(3600, method, *args)

    def later_with_anything(self):
        price = Price(decimal.Decimal("1.5"), datetime.date(2030, 1, 2))
        concoord.call_later(3600, "_ignore", Nosy(), Color.RED, price, items=list(range(10_000)))

    def later_with_secret(self):
        concoord.call_later(3600, "reject", "s3cret")

    def _ignore(self, *_, **__):
        pass

    def leave(self):
        concoord.remove_self()

    def acquire(self, _concoord_command):
        concoord.call_when_lost(_concoord_command.client.session, "echo", "gone")
        return self.lock.acquire(_concoord_command)

    def take(self, _concoord_command):
        self.waiting.append(_concoord_command)
        raise BlockingReturn

    @concoord.unrecorded
    def take_secret(self, _concoord_command):
        self.take(_concoord_command)

    def give(self):
        concoord.wake(self.waiting.pop(), "s3cret")


@concoord.unrecorded
class Safe:
    def store(self, secret):
        return secret
