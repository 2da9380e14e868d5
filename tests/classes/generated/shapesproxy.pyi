"""Written by `concoord object -o shapes.Shapes --aio`. Do not edit it."""
# fmt: off
# ruff: noqa
# mypy: disable-error-code="override"
# pyright: standard, reportSelfClsParameterName=false, reportArgumentType=false
# pyright: reportIncompatibleMethodOverride=false, reportIncompatibleVariableOverride=false

from builtins import list as list_
from datetime import datetime as datetime_
from decimal import Decimal
from pathlib import PurePath as Path
from shapes import Alias
from shapes import Colour
from shapes import Local
from shapes import Shapes as Shapes_
from typing import Any
from typing import Literal
from typing import Optional
from typing import Union
import collections.abc
import concoord
import concoord.aio
import typing

class Shapes(concoord.Proxy):
    'Ends in a backslash: \\\\'

    def __init__(
        self,
        bootstrap: str = '',
        timeout: concoord.Duration = 60,
        name: str = '',
        session: concoord.Session | None = None,
    ) -> None: ...

    def __concoordinit__(self, first: Any, /, sides: int, name: str = '', **more: float) -> None: ...

    def __concoordcreate__(self, first: Any, /, sides: int, name: str = '', **more: float) -> bool: ...

    def all_kinds(
        self,
        a: Any,
        /,
        b: Any,
        c: Any = 1,
        *rest: int,
        d: Any,
        e: str = 'x',
        **more: Decimal,
    ) -> None: ...

    def positional(self, a: Any, b: Any = 2, /) -> Any: ...

    def keyword(self, *, a: Any, b: Any = ...) -> Any: ...

    def left_out(self, a: Any, b: Any = ..., c: Any = 3) -> Any: ...

    def known(self, a: Optional[Decimal], b: Local, c: Alias) -> Union[int, None]: ...

    def dotted(self, a: collections.abc.Sequence[int]) -> typing.Any: ...

    def of_its_own(self, other: Shapes_) -> Any: ...

    def quoted(self, a: list_[Path], b: Optional[Local]) -> datetime_: ...

    def special(self, a: int, b: Literal['a b', -1, Colour.RED]) -> Any: ...

    def nested(self, a: Shapes_.Nested) -> collections.abc.Callable[[int], None]: ...

    def list(self, since: datetime_) -> list_[str]: ...

    def datetime(self) -> datetime_: ...

    def close(self, force: bool) -> bool: ...

    def __len__(self) -> int: ...

    def self_is_taken(self_, self: Any) -> Any: ...

    def long_one(
        self,
        first_argument: int,
        second_argument: int,
        third_argument: int,
        fourth: int,
    ) -> dict[str, int]: ...

class AsyncShapes(concoord.aio.Proxy):
    'Ends in a backslash: \\\\'

    def __init__(
        self,
        bootstrap: str = '',
        timeout: concoord.Duration = 60,
        name: str = '',
        session: concoord.Session | concoord.aio.Proxy | None = None,
    ) -> None: ...

    async def __concoordinit__(
        self,
        first: Any,
        /,
        sides: int,
        name: str = '',
        **more: float,
    ) -> None: ...

    async def __concoordcreate__(
        self,
        first: Any,
        /,
        sides: int,
        name: str = '',
        **more: float,
    ) -> bool: ...

    async def all_kinds(
        self,
        a: Any,
        /,
        b: Any,
        c: Any = 1,
        *rest: int,
        d: Any,
        e: str = 'x',
        **more: Decimal,
    ) -> None: ...

    async def positional(self, a: Any, b: Any = 2, /) -> Any: ...

    async def keyword(self, *, a: Any, b: Any = ...) -> Any: ...

    async def left_out(self, a: Any, b: Any = ..., c: Any = 3) -> Any: ...

    async def known(self, a: Optional[Decimal], b: Local, c: Alias) -> Union[int, None]: ...

    async def dotted(self, a: collections.abc.Sequence[int]) -> typing.Any: ...

    async def of_its_own(self, other: Shapes_) -> Any: ...

    async def quoted(self, a: list_[Path], b: Optional[Local]) -> datetime_: ...

    async def special(self, a: int, b: Literal['a b', -1, Colour.RED]) -> Any: ...

    async def nested(self, a: Shapes_.Nested) -> collections.abc.Callable[[int], None]: ...

    async def list(self, since: datetime_) -> list_[str]: ...

    async def datetime(self) -> datetime_: ...

    async def close(self, force: bool) -> bool: ...

    async def self_is_taken(self_, self: Any) -> Any: ...

    async def long_one(
        self,
        first_argument: int,
        second_argument: int,
        third_argument: int,
        fourth: int,
    ) -> dict[str, int]: ...
