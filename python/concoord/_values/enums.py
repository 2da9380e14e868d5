"""The adapter for enums."""

from __future__ import annotations

import contextlib
import enum
from typing import Any

from concoord._values.adapter import (
    PLAIN,
    Parts,
    Values,
)
from concoord.standin import ENUM, VALUE_ENUM


def matches(cls: Any) -> bool:
    """Return whether a class is an enum."""
    return issubclass(cls, enum.Enum)


def take_apart(value: Any) -> Parts:
    """Return the name and the value of a member."""
    equals = type(value.value) in PLAIN and isinstance(value, type(value.value))
    fields = [("name", value.name or ""), ("value", value.value)]
    return Parts(VALUE_ENUM if equals else ENUM, False, fields, [])


def build(cls: Any, fields: Values, others: Values, *, is_argument: bool) -> Any:
    """Return the member with that name, or `None`."""
    member = cls.__members__.get(fields.get("name", ""))
    if member is None and issubclass(cls, enum.Flag) and type(fields.get("value")) is int:
        # A combination of members has no name.
        with contextlib.suppress(ValueError):
            return cls(fields["value"])
    return member
