"""A class with methods whose results no client can get, and with similar ones that work."""

# ruff: noqa: TC003 - the annotations are evaluated
from __future__ import annotations

import collections
import dataclasses
import datetime
import enum
import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Optional, Protocol, TypedDict

import pydantic

import concoord

if TYPE_CHECKING:
    from fractions import Fraction


class Plain:
    pass


class Event:
    pass


@dataclasses.dataclass
class Sold(Event):
    at: datetime.datetime
    before: Sold | None


@dataclasses.dataclass
class Box:
    content: Plain


class Row(NamedTuple):
    cells: collections.UserList[int]


class Totals(TypedDict):
    count: int


class Named(Protocol):
    name: str


class Color(enum.Enum):
    RED = 1


class Model(pydantic.BaseModel):
    url: pydantic.HttpUrl


def as_list(method):
    @functools.wraps(method)
    def run(self):
        return list(method(self))

    return run


class Shop:
    def __init__(self):
        self.count = 0

    def add(self) -> int:
        self.count += 1
        return self.count

    async def bad_async(self): ...

    @concoord.atomic
    async def bad_async_atomic(self): ...

    @concoord.readonly
    async def bad_async_generator(self):
        yield

    @staticmethod
    def pages():
        yield 1

    @concoord.readonly
    @concoord.atomic
    def bad_result_class(self) -> Plain: ...

    def bad_result_nested(self) -> dict[str, list[Optional[Plain]]]: ...  # noqa: UP045
    def bad_result_field(self) -> Box | None: ...
    def bad_result_named_tuple(self) -> Row: ...
    def bad_result_container(self) -> collections.ChainMap[str, int]: ...
    def bad_result_iterator(self) -> Iterator[Plain]: ...
    def bad_result_function(self) -> Callable[[], int]: ...

    def bad_result_untrue(self) -> Plain:
        return self.add()

    @concoord.atomic
    def forward(self):
        concoord.get(Shop, "other").bad_async()

    def abstract(self) -> Mapping[str, Sequence[Any] | object | Named]: ...
    def own_types(self) -> tuple[Event, Totals, Color, Model, ValueError, concoord.Caller]: ...
    def others(self) -> tuple[Literal["a"] | bytes, ...]: ...
    def common(self) -> tuple[collections.deque[int], range]: ...
    def iterator(self) -> Iterator[int]: ...
    def unknown(self) -> Fraction: ...

    @as_list
    def converted(self) -> Iterator[int]:
        yield 1

    @concoord.readonly
    async def silenced(self):  # concoord: ignore
        yield

    async def _private(self) -> Plain: ...
