"""Classes for the tests of SQL."""

import dataclasses
import datetime
import enum
import http  # noqa: F401 - a replica takes only values of modules that it has imported
import logging
from typing import ClassVar, NamedTuple
from zoneinfo import ZoneInfo

import attrs
import numpy as np  # noqa: F401
import pydantic

import concoord


class Size(enum.Enum):
    SMALL = 1
    LARGE = 2


class Color(str, enum.Enum):  # noqa: UP042
    RED = "red"


@dataclasses.dataclass
class Box:
    left: object
    right: object


@dataclasses.dataclass(frozen=True, slots=True)
class Sealed:
    left: object
    right: object


@dataclasses.dataclass(frozen=True, slots=True)
class Stamped(Sealed):
    stamp: int


class Pair(NamedTuple):
    left: object
    right: object


@attrs.define
class Crate:
    left: object
    right: object


class Parcel(pydantic.BaseModel):
    left: object
    right: object


class Shelf:
    """Has any attributes."""

    def fill(self, attributes):
        vars(self).clear()
        vars(self).update(attributes)

    def add_times(self, zone, times):
        """A client can't send a time with its zone while the clocks change."""
        self.times = [
            datetime.datetime(*it, tzinfo=ZoneInfo(zone), fold=fold)
            for it in times
            for fold in (0, 1)
        ]

    def collect(self, items):
        self.times = set(items)

    def entangle(self):
        self.ring = [1]
        self.ring.append(self.ring)
        self.tree = None
        for _ in range(12):
            self.tree = Box(self.tree, self.tree)


@dataclasses.dataclass(order=True)
class Rank:
    value: object


class Line:
    cents = 7


class GiftLine(Line):
    cents = 8


class Article:
    MAX = 5
    unit: ClassVar[str] = "piece"
    log = logging.getLogger(__name__)

    def __init__(self, name, cents):
        self.name = name
        self.cents = cents


class Jacket:
    color = "red"

    def __init__(self):
        self.pages = 1

    def __setstate__(self, state):
        vars(self).update(state)


class Stock:
    """Has instances whose classes have values of their own."""

    LIMIT = 3

    def fill(self, count):
        self.articles = {f"key {it}": Article("tea", it) for it in range(count)}
        self.jacket = Jacket()
        self.odd = [Article("tea", 1), 2]

    def assign(self, value):
        self.LIMIT = value
        self.articles["key 0"].MAX = value


class Ranked:
    rank = 5


class Uneven(Ranked):
    """Has any values in its attributes, in a dict and in an instance."""

    def fill(self, values, is_gift):
        vars(self).clear()
        self.data = {}
        self.line = GiftLine() if is_gift else Line()
        parts = {"": vars(self), "data": self.data, "line": vars(self.line)}
        for path, value in values.items():
            part, _, name = path.rpartition(".")
            parts[part][name] = value


class Customer:
    def __init__(self):
        self.email = None
        self.notes = concoord.SortedDict()
        self.unused = concoord.SortedDict()
        self.box = Box(1, concoord.SortedDict())

    def note(self, key, text):
        self.notes[key] = text
        self.box.right[text] = key


class Customer_notes:  # noqa: N801 - collides with the table of a `SortedDict`
    def touch(self):
        self.touched = True


class Order:
    def place(self, customer, cents):
        self.customer = customer
        self.cents = cents


class Counter:
    """Has the name of a built-in class."""

    def touch(self):
        self.touched = True


class Wallet:
    def __init__(self):
        self.balance = 0

    def add(self, amount):
        self.balance += amount

    @concoord.atomic
    def transfer(self, to, amount):
        self.balance -= amount
        concoord.get(Wallet, to).add(amount)
