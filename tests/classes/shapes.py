"""A class with signatures of all kinds, and annotations from several modules."""

import collections.abc
import enum
import typing
from datetime import datetime
from decimal import Decimal
from typing import TYPE_CHECKING, Annotated, Literal, Optional, TypeVar, Union

if TYPE_CHECKING:
    from pathlib import PurePath as Path

Alias = typing.Dict[str, int]
SENTINEL = object()
T = TypeVar("T")


class Local:
    """A class of the module."""


class Colour(enum.Enum):
    RED = 1


class Shapes:
    r"""Ends in a backslash: \\"""

    class Nested: ...

    def __init__(self, first, /, sides: int, name: str = "", **more: float): ...

    def all_kinds(self, a, /, b, c=1, *rest: int, d, e: str = "x", **more: Decimal) -> None: ...

    def positional(self, a, b=2, /): ...

    def keyword(self, *, a, b=SENTINEL): ...

    def left_out(self, a, b=SENTINEL, c=3): ...

    def known(self, a: "Optional[Decimal]", b: "Local", c: Alias) -> "Union[int, None]": ...

    def dotted(self, a: collections.abc.Sequence[int]) -> typing.Any: ...

    def of_its_own(self, other: "Shapes") -> "Unknown": ...  # noqa: F821

    def quoted(self, a: list["Path"], b: Optional["Local"]) -> datetime: ...

    def special(self, a: Annotated[int, range(3)], b: Literal["a b", -1, Colour.RED]) -> T: ...

    def nested(self, a: Nested, _concoord_command) -> collections.abc.Callable[[int], None]: ...

    def list(self, since: datetime) -> list[str]: ...

    def datetime(self) -> datetime: ...

    def close(self, force: bool) -> bool: ...

    def __len__(self) -> int: ...

    def self_is_taken(this, self):  # noqa: N805
        """Quote "twice".""" ""

    def long_one(
        self, first_argument: int, second_argument: int, third_argument: int, fourth: int
    ) -> dict[str, int]: ...

    def __repr__(self) -> str:
        return "shapes"

    def __str__(self) -> str:
        return "str of shapes"
