"""Classes with all kinds of state, for the tests of `objects show --state` and `export`."""

from __future__ import annotations

import collections
import dataclasses
import datetime
import decimal
import enum
import ipaddress
import pathlib
import uuid
from typing import NamedTuple

import attrs
import pydantic

import concoord
from concoord.threadingobject.dlock import DLock

EVIL = "a\x1b[2J\nb\u202e\x9b"


class Color(enum.Enum):
    RED = "RED"


class Pair(NamedTuple):
    left: int
    right: int


class Single(NamedTuple):
    only: int


class Overdrawn(Exception):  # noqa: N818 - its name must not tell what it is
    class Reason(str, enum.Enum):  # noqa: UP042
        LIMIT = "LIMIT"


@dataclasses.dataclass(slots=True)
class Slotted:
    count: int


@dataclasses.dataclass(frozen=True, slots=True)
class Frozen:
    """It is pickled without the names of its fields.

    note: this is no field
    """

    first: int
    second: str = "b"


class Model(pydantic.BaseModel):
    title: str
    when: datetime.datetime
    _secret: int = 7


@attrs.define
class Attributed:
    size: int


class Link:
    def __init__(self, rest=None):
        self.rest = rest


class Twin:
    def __init__(self, shared):
        self.__dict__ = shared

    __setstate__ = __init__


def samples() -> dict:
    zone = datetime.timezone(datetime.timedelta(hours=-2, minutes=-30))
    return {
        "scalars": [None, True, -70_000, 2**64, 1.5, float("nan"), float("-inf"), b"\0\xff"],
        "text": EVIL,
        "surrogate": "\ud800",
        "color": Color.RED,
        "pair": Pair(1, 2),
        "slotted": Slotted(3),
        "frozen": Frozen(1),
        "model": Model(title="t", when="2027-01-31T10:00:00+01:00"),
        "attributed": Attributed(4),
        "set": {5},
        "deque": collections.deque([6], maxlen=2),
        "counts": collections.defaultdict(int, a=1),
        "times": [
            datetime.datetime(2027, 1, 31, 1, 2, 3, 4, zone),
            datetime.date(2027, 1, 31),
            datetime.time(1, 2),
            datetime.timedelta(days=1, seconds=5),
        ],
        "decimal": decimal.Decimal("1.10"),
        "uuid": uuid.UUID(int=2**127),
        "path": pathlib.Path("/a/b"),
        "keys": {1: "number", "1": "text", (2, 3): "tuple"},
        "reserved": {"$ref": 0},
        "error": ValueError("x"),
    }


class Cabinet:
    def __init__(self):
        self.lock = DLock()

    def fill(self):
        vars(self).update(samples())

    def grow(self, count):
        self.numbers = {f"n{number}": number for number in range(count)}
        self.long, self.huge = "ä" * 25_000, 1 << 100_000

    def inflate(self):
        self.padding = "x" * (1 << 20)

    def entangle(self, depth):
        self.me, self.ring, self.chain, self.doubled = self, [1], None, [0]
        self.ring.append(self.ring)
        for _ in range(depth):
            self.chain = Link(self.chain)
        for _ in range(60):
            self.doubled = [self.doubled, self.doubled]

    def wrap(self):
        self.wrapped = [Single(1), Overdrawn(5), Overdrawn.Reason.LIMIT, collections.Counter("a")]
        self.addresses = [ipaddress.ip_address("10.0.0.1"), ipaddress.ip_network("fd00::/8")]

    def multiply(self, count):
        shared = {f"n{number}": number for number in range(count)}
        self.rows, self.twins = [[0] * count] * count, [Twin(shared) for _ in range(count)]

    def remind(self, secret):
        concoord.call_later(3600, "fill", secret, loud=True)

    def remind_at(self, when):
        concoord.call_at(when, "fill")

    def enter(self, _concoord_command):
        self.lock.acquire(_concoord_command)

    def leave(self):
        self.lock.release()


class Packed:
    """It has its own format."""

    def __init__(self):
        self.items = []

    def add(self, item):
        self.items.append(item)

    def __concoord_snapshot__(self):
        return {"packed": self.items}

    def __concoord_restore__(self, state):
        self.items = state["packed"]
