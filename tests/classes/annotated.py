"""Classes with all kinds of annotation, for `test_json_types.py`."""

# ruff: noqa: F401, TC003 - the annotations are evaluated
from __future__ import annotations

import dataclasses
import datetime
import enum
import functools
from collections.abc import Iterable, Mapping, Sequence
from decimal import Decimal
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    Generic,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    Self,
    TypeVar,
)
from typing import Optional as Maybe
from typing import Union as OneOf
from uuid import UUID

import attrs
import pydantic
from annotated_types import Gt, Lt, MaxLen
from typing_extensions import TypeAliasType, TypedDict

import concoord
from concoord.exception import BlockingReturn, UnblockingReturn

if TYPE_CHECKING:
    import fractions

T = TypeVar("T")
Sku = NewType("Sku", str)
Json = OneOf[int, str, list["Json"], dict[str, "Json"]]  # noqa: UP007
Ids = TypeAliasType("Ids", list[UUID])


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 2


class Mode(enum.Flag):
    READ = 1
    WRITE = 2


@dataclasses.dataclass(frozen=True)
class Item:
    amount: int
    note: str = None

    def __post_init__(self) -> None:
        if self.amount < 0:
            message = "must not be negative"
            raise ValueError(message)


@dataclasses.dataclass
class Entry:
    items: list[Item]
    date: datetime.date | None = None
    tags: set[str] = dataclasses.field(default_factory=set)


@dataclasses.dataclass
class Left:
    next: Left | Right | None


@dataclasses.dataclass
class Right:
    next: Left | Right | None


@dataclasses.dataclass
class Page(Generic[T]):
    rows: list[T]


@dataclasses.dataclass
class Days(Page[datetime.date]):
    next: Self | None = None


class Point(NamedTuple):
    x: float
    y: float = 0.0


class Session(TypedDict):
    """It has the name of a schema of the gateway."""

    since: datetime.time
    user: NotRequired[str]


@attrs.define
class Box:
    _size: int = attrs.field(validator=attrs.validators.lt(10))
    level: Level = Level.LOW


class Line(pydantic.BaseModel):
    unit_price: Decimal = pydantic.Field(alias="unitPrice", gt=0)
    count: int = 1
    checks: int = 0

    @pydantic.model_validator(mode="after")
    def count_checks(self) -> Line:
        self.checks += 1
        return self


class Order(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True)
    lines: list[Line]
    due: datetime.date | None = None
    parent: Order | None = None
    note: str = None


@pydantic.dataclasses.dataclass
class Coupon:
    percent: Annotated[int, pydantic.Field(le=100)]


class And(pydantic.BaseModel):
    op: Literal["and"] = "and"
    slow: And | Or | None = None
    fast: Annotated[And | Or, pydantic.Field(discriminator="op")] | None = None


class Or(And):
    op: Literal["or"] = "or"


class Plugin(pydantic.BaseModel):
    module: pydantic.ImportString


ANNOTATIONS = {
    "int": "int",
    "float": "float",
    "bool": "bool",
    "str": "Sku",
    "bytes": "bytes",
    "optional": "Maybe[int]",
    "text_or_date": "datetime.date | str",
    "number": "float | int",
    "literal": "Literal['a', 1, None]",
    "colour": "Colour",
    "mode": "Mode",
    "pair": "tuple[int, str]",
    "tuple": "tuple[Level, ...]",
    "set": "frozenset[tuple[int, int]]",
    "decimals": "set[Decimal]",
    "by_int": "dict[int, datetime.timedelta]",
    "by_colour": "Mapping[Colour, Item]",
    "sequence": "Sequence[Decimal]",
    "iterable": "Iterable[int]",
    "datetime": "datetime.datetime",
    "ids": "Ids",
    "entry": "Entry",
    "chain": "Left | Right",
    "page": "Page[UUID]",
    "days": "Days",
    "point": "Point",
    "session": "Session",
    "box": "Box",
    "order": "Order",
    "coupons": "list[Coupon]",
    "positive": "Annotated[int, Gt(0), Lt(float('inf')), 'a remark']",
    "short": "Annotated[list[str], MaxLen(2)]",
    "pattern": "Annotated[str, pydantic.Field(pattern='^a')]",
    "json": "Json",
    "hidden": "list[fractions.Fraction | None]",
    "any": "Any",
}


class Types:
    """`show_NAME` returns the `repr` of its argument, and `echo_NAME` the argument."""


def _add(name: str, annotation: str) -> None:
    def show(self, value):
        return repr(value)

    def echo(self, value):
        return value

    show.__annotations__ = {"value": annotation, "return": "str"}
    echo.__annotations__ = {"value": annotation, "return": annotation}
    setattr(Types, f"show_{name}", concoord.readonly(show))
    setattr(Types, f"echo_{name}", echo)


for _pair in ANNOTATIONS.items():
    _add(*_pair)


def with_user(method):
    @functools.wraps(method)
    def call(self, *args):
        return method(self, "ada", *args)

    return call


class Shop:
    def __init__(self, opened: datetime.date = None) -> None:  # noqa: RUF013
        self.opened, self.entries, self.waiting = opened, [], []

    @concoord.readonly
    def describe(self) -> str:
        return f"{self.opened!r} {len(self.entries)}"

    def book(self, entry: Entry) -> None:
        self.entries.append(entry)

    def spread(self, first: int, /, *days: datetime.date, **prices: Decimal) -> str:
        return repr((first, days, prices))

    def install(self, plugin: Plugin = None, module: pydantic.ImportString[Any] = None) -> None: ...

    def search(self, filters: list[And]) -> None: ...

    @concoord.recorded
    def untyped(self, value, limit: int = None):  # noqa: RUF013
        return repr((value, limit))

    @with_user
    def decorated(self, user: str, count: int) -> str:
        return user * count

    @concoord.readonly
    def find(self, name: str, note: str | None = None, *, limit: int = 10) -> str:
        return repr((name, note, limit))

    def next_line(self, _concoord_command) -> Line:
        self.waiting.append(_concoord_command)
        raise BlockingReturn

    def add_line(self, line: Line) -> Line:
        raise UnblockingReturn(line, dict.fromkeys(self.waiting, line))

    @concoord.readonly
    def waiters(self) -> int:
        return len(self.waiting)
