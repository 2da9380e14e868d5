"""The adapter for named tuples."""

from __future__ import annotations

from typing import Any

from concoord._base import rules
from concoord._values.adapter import (
    Attribute,
    Fields,
    Parts,
    Values,
    annotations_of,
    constant,
)
from concoord.standin import NAMED_TUPLE


def matches(cls: Any) -> bool:
    """Return whether a class is a named tuple."""
    return issubclass(cls, tuple) and isinstance(getattr(cls, "_fields", None), tuple)


def defaults(cls: Any) -> Fields:
    """Return the fields with their defaults."""
    known = getattr(cls, "_field_defaults", {})
    return {name: constant(known[name]) if name in known else None for name in cls._fields}


def attributes(cls: Any) -> list[Attribute]:
    """Return the fields with their annotations."""
    types = {k: v for it in cls.__mro__ for k, v in annotations_of(it).items()}
    known = cls._field_defaults
    return [Attribute(it, it, types.get(it, Any), known.get(it, ...) is None) for it in cls._fields]


def take_apart(value: Any) -> Parts:
    """Return the items with their names."""
    return Parts(NAMED_TUPLE, True, list(zip(type(value)._fields, value, strict=True)), [])


def build(cls: Any, fields: Values, others: Values, *, is_argument: bool) -> Any:
    """Create an instance, or return `None` if the class has other fields."""
    if cls._fields == tuple(fields):
        return tuple.__new__(cls, fields.values())
    values = getattr(cls, "_field_defaults", {}) | fields
    fits = values.keys() == set(cls._fields) and rules.current.adapts_values
    return tuple.__new__(cls, [values[name] for name in cls._fields]) if fits else None
