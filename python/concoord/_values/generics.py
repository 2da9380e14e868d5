"""Describes the type arguments of a generic model, such as `Page[Item]`, as data.

Such a class has no name under which a receiver could find it: it exists only once the receiver has
evaluated `Page[Item]`, and that differs between workers. So an instance has the name `Page`, and
the arguments in an uncompared attribute. Each is a list of a module, a name, and its own arguments.
"""

from __future__ import annotations

import datetime
import decimal
import functools
import itertools
import operator
import types
import typing
import uuid
from typing import TYPE_CHECKING, Any

from concoord._base.interface import module_name

if TYPE_CHECKING:
    from collections.abc import Callable

    Find = Callable[[str, str], type | None]

ARGUMENTS = "__arguments__"

TYPES_MAX = 32
"""How many types the arguments may name. Pydantic takes time to build each class."""

_UNION, _ANY, _ELLIPSIS = ("typing", "Union"), ("typing", "Any"), ("builtins", "...")

_STANDARD: dict[tuple[str, str], Any] = {
    (cls.__module__, cls.__qualname__): cls
    for cls in (
        type(None), bool, int, float, complex, str, bytes, list, tuple, dict, set, frozenset,
        datetime.datetime, datetime.date, datetime.time, datetime.timedelta, decimal.Decimal,
        uuid.UUID,
    )
} | {_ANY: Any, _ELLIPSIS: ...}  # fmt: skip


def origin(cls: type) -> type:
    """Return `Page` for `Page[Item]`, and any other class itself."""
    return getattr(cls, "__pydantic_generic_metadata__", {}).get("origin") or cls


@functools.lru_cache(maxsize=1024)
def describe(cls: Any) -> list[Any] | None:
    """Return the arguments of a model. Return `None` if it has none, or if one has no name."""
    try:
        return [_describe(each) for each in cls.__pydantic_generic_metadata__["args"]] or None
    except LookupError:
        return None


def apply(cls: Any, arguments: Any, find: Find) -> Any:
    """Return `cls[arguments]`. Return `cls` if one is unknown here: its instances are equal."""
    count = itertools.count(1)

    def resolve(described: Any) -> Any:
        module, name, *own = described
        if next(count) > TYPES_MAX:
            raise LookupError(name)
        resolved = tuple(map(resolve, own))
        if (module, name) == _UNION:
            return functools.reduce(operator.or_, resolved)
        found: Any = _STANDARD.get((module, name)) or find(module, name)
        if found is None:
            raise LookupError(name)
        return found[resolved] if resolved else found

    try:
        return cls[tuple(map(resolve, arguments))]
    except Exception:
        return cls


def _describe(annotation: Any) -> list[Any]:
    base, arguments = typing.get_origin(annotation) or annotation, typing.get_args(annotation)
    if base is Any or base is ...:
        return list(_ANY if base is Any else _ELLIPSIS)
    if base is typing.Union or base is types.UnionType:
        return [*_UNION, *map(_describe, arguments)]
    base = type(None) if base is None else base
    if base is typing.Annotated or not isinstance(base, type):
        raise LookupError(annotation)
    if origin(base) is not base:
        base, arguments = origin(base), annotation.__pydantic_generic_metadata__["args"]
    return [module_name(base), base.__qualname__, *map(_describe, arguments)]
