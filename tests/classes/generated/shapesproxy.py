"""Written by `concoord object -o shapes.Shapes --aio`. Do not edit it."""
# fmt: off
# ruff: noqa
# mypy: disable-error-code="override"
# pyright: standard, reportSelfClsParameterName=false, reportArgumentType=false
# pyright: reportIncompatibleMethodOverride=false, reportIncompatibleVariableOverride=false

from __future__ import annotations

from typing import TYPE_CHECKING

import concoord
import concoord.aio

if TYPE_CHECKING:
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
    import typing


class Shapes(concoord.Proxy):
    'Ends in a backslash: \\\\'

    __slots__ = ()
    _class = "shapes.Shapes"

    def __concoordinit__(self, first, /, sides: int, name: str = '', **more: float) -> None:
        return self._call("__concoordinit__", first, sides, name, **more)

    def __concoordcreate__(self, first, /, sides: int, name: str = '', **more: float) -> bool:
        return self._call("__concoordcreate__", first, sides, name, **more)

    def all_kinds(self, a, /, b, c=1, *rest: int, d, e: str = 'x', **more: Decimal) -> None:
        return self._call("all_kinds", a, b, c, *rest, d=d, e=e, **more)

    def positional(self, a, b=2, /):
        return self._call("positional", a, b)

    def keyword(self, *, a, b=...):
        return self._call("keyword", a=a, b=b)

    def left_out(self, a, b=..., c=3):
        return self._call("left_out", a, b=b, c=c)

    def known(self, a: Optional[Decimal], b: Local, c: Alias) -> Union[int, None]:
        return self._call("known", a, b, c)

    def dotted(self, a: collections.abc.Sequence[int]) -> typing.Any:
        return self._call("dotted", a)

    def of_its_own(self, other: Shapes_):
        return self._call("of_its_own", other)

    def quoted(self, a: list_[Path], b: Optional[Local]) -> datetime_:
        return self._call("quoted", a, b)

    def special(self, a: int, b: Literal['a b', -1, Colour.RED]) -> Any:
        return self._call("special", a, b)

    def nested(self, a: Shapes_.Nested) -> collections.abc.Callable[[int], None]:
        return self._call("nested", a)

    def list(self, since: datetime_) -> list_[str]:
        return self._call("list", since)

    def datetime(self) -> datetime_:
        return self._call("datetime")

    def close(self, force: bool) -> bool:
        return self._call("close", force)

    def __len__(self) -> int:
        return self._call("__len__")

    def self_is_taken(self_, self):
        """Quote "twice"."""
        return self_._call("self_is_taken", self)

    def long_one(
        self,
        first_argument: int,
        second_argument: int,
        third_argument: int,
        fourth: int,
    ) -> dict[str, int]:
        return self._call("long_one", first_argument, second_argument, third_argument, fourth)


class AsyncShapes(concoord.aio.Proxy):
    'Ends in a backslash: \\\\'

    __slots__ = ()
    _class = "shapes.Shapes"

    def __concoordinit__(self, first, /, sides: int, name: str = '', **more: float) -> None:
        return self._call("__concoordinit__", first, sides, name, **more)

    def __concoordcreate__(self, first, /, sides: int, name: str = '', **more: float) -> bool:
        return self._call("__concoordcreate__", first, sides, name, **more)

    def all_kinds(self, a, /, b, c=1, *rest: int, d, e: str = 'x', **more: Decimal) -> None:
        return self._call("all_kinds", a, b, c, *rest, d=d, e=e, **more)

    def positional(self, a, b=2, /):
        return self._call("positional", a, b)

    def keyword(self, *, a, b=...):
        return self._call("keyword", a=a, b=b)

    def left_out(self, a, b=..., c=3):
        return self._call("left_out", a, b=b, c=c)

    def known(self, a: Optional[Decimal], b: Local, c: Alias) -> Union[int, None]:
        return self._call("known", a, b, c)

    def dotted(self, a: collections.abc.Sequence[int]) -> typing.Any:
        return self._call("dotted", a)

    def of_its_own(self, other: Shapes_):
        return self._call("of_its_own", other)

    def quoted(self, a: list_[Path], b: Optional[Local]) -> datetime_:
        return self._call("quoted", a, b)

    def special(self, a: int, b: Literal['a b', -1, Colour.RED]) -> Any:
        return self._call("special", a, b)

    def nested(self, a: Shapes_.Nested) -> collections.abc.Callable[[int], None]:
        return self._call("nested", a)

    def list(self, since: datetime_) -> list_[str]:
        return self._call("list", since)

    def datetime(self) -> datetime_:
        return self._call("datetime")

    def close(self, force: bool) -> bool:
        return self._call("close", force)

    def self_is_taken(self_, self):
        """Quote "twice"."""
        return self_._call("self_is_taken", self)

    def long_one(
        self,
        first_argument: int,
        second_argument: int,
        third_argument: int,
        fourth: int,
    ) -> dict[str, int]:
        return self._call("long_one", first_argument, second_argument, third_argument, fourth)

    async def __aexit__(self, *_):
        await concoord.aio.Proxy.close(self)
