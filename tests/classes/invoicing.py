"""Classes whose source the tests of deployments edit."""

import dataclasses
import enum
import typing

import pydantic

import concoord

NOBODY = object()


class State(enum.Enum):
    OPEN = 1
    PAID = 2


@dataclasses.dataclass(frozen=True, slots=True)
class Line:
    text: str
    count: int = 1


class Place(typing.NamedTuple):
    row: int


class Price(pydantic.BaseModel):
    total: int


@dataclasses.dataclass
class Note:
    words: str


class Diary:
    def __init__(self):
        self.entry = None

    def write(self, price=None):
        self.entry = Note("hi") if price is None else Price(total=price)

    def read(self):
        return repr(self.entry)


class Invoice:
    __concoord_needs__ = (Diary,)
    by_region = concoord.Index("region")
    region = "north"

    def __init__(self):
        self.state, self.payer, self.price = State.OPEN, NOBODY, Price(total=7)
        self.lines = concoord.SortedDict({1: (Line("tea"), Place(3))})
        concoord.call_later(3600, "_remind", 1)

    def _remind(self, level):
        self.state = State(level)

    def set(self, field, value):
        setattr(self.price, field, value)

    def show(self):
        return f"{self.price!r} {self.lines[1]}"
