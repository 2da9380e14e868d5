"""Converts a text from the command line or a form to the type of the value that it replaces."""

from __future__ import annotations

import datetime
import decimal
import enum
import re
import uuid
from typing import Any

from concoord._host.json.errors import MismatchError
from concoord._host.json.shape import SINGLE

_INTEGER = re.compile(r"[-+]?[0-9]{1,4000}")
_FLOAT = re.compile(r"[-+]?(([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]+)?|inf|nan)")

_WRITTEN_AS_IN_JSON = (
    decimal.Decimal, uuid.UUID, datetime.datetime, datetime.date, datetime.time, datetime.timedelta,
)  # fmt: skip
"""The text for one of these types is the string that a JSON argument would have."""


def convert(text: str, present: Any) -> Any:
    """Return the value that a text spells, in the type of `present`.

    Raise `MismatchError` if the text spells no such value, or if the type has no text.
    """
    cls = type(present)
    if cls is str:
        return text
    if cls is bool:
        _require(text.lower() in ("true", "false"), "true or false")
        return text.lower() == "true"
    if cls is int:
        _require(_INTEGER.fullmatch(text), "an integer")
        return int(text)
    if cls is float:
        _require(_FLOAT.fullmatch(text), "a number")
        return float(text)
    if issubclass(cls, enum.Enum):
        return _member(text, cls)
    if cls not in _WRITTEN_AS_IN_JSON:
        kind = "None" if present is None else f"of type {cls.__name__}"
        raise MismatchError(f"the present value is {kind}, so a text can't be converted")
    value = SINGLE[cls].read(text, {})
    # Python can't compare a time that has a zone with a time that has none.
    if cls in (datetime.datetime, datetime.time) and present.tzinfo is None:
        _require(value.tzinfo is None, "a time without an offset, like the present one")
    elif cls in (datetime.datetime, datetime.time):
        _require(value.tzinfo is not None, "a time with an offset such as Z or +01:00")
    return value


def _require(condition: object, expected: str) -> None:
    if not condition:
        raise MismatchError(f"expected {expected}")


def _member(text: str, cls: type[enum.Enum]) -> enum.Enum:
    """Return the member with this name, or else the member with this value."""
    members = cls.__members__
    if text in members:
        return members[text]
    for member in members.values():
        if type(member._value_) in (str, int) and str(member._value_) == text:
            return member
    raise MismatchError(f"expected one of {', '.join(members):.400}")
