"""Reads the text of a value without parts, such as `1.50`, `2030-06-01` or `Plan.PRO`."""

from __future__ import annotations

import datetime
import decimal
import enum
import functools
import operator
import re
import uuid
from typing import Any

from concoord._host.json.errors import MismatchError
from concoord._host.json.shape import SINGLE
from concoord._values import zones
from concoord._values.field_types import standard_module

DURATION = r"(?:(-?[0-9]{1,9}) days?, )?([0-9]{1,2}):([0-9]{2}):([0-9]{2}(?:\.[0-9]{1,6})?)"
"""How Python prints a `timedelta`."""

_INTEGER = re.compile(r"[-+]?([0-9]{1,4000}|(?P<hexadecimal>0x[0-9a-f]+))")
_FLOAT = re.compile(r"[-+]?(([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]+)?|inf|nan)")

_EXPECTED: dict[type, str] = {
    bool: "True or False",
    int: "an integer such as 42",
    float: "a number such as 1.5",
    complex: "a complex number such as 1+2j",
    decimal.Decimal: "a decimal number such as 1.50",
    uuid.UUID: "a UUID such as 123e4567-e89b-12d3-a456-426614174000",
    datetime.date: "a date such as 2030-06-01",
    datetime.time: "a time such as 12:30:00",
    datetime.datetime: "a date and time such as 2030-06-01T12:30:00",
    datetime.timedelta: "a duration such as 1h30m or 1:30:00",
}


def has_text(cls: type) -> bool:
    """Return whether `read` supports a class."""
    return cls in _EXPECTED or issubclass(cls, enum.Enum) or standard_module(cls) is not None


def read(text: str, cls: type, example: Any = None) -> Any:
    """Return the value of this class that a text spells, or raise `MismatchError`.

    A time must be comparable with `example`, and gets its time zone if the offset is the same.
    """
    try:
        value = _parsed(text, cls)
    except (MismatchError, ValueError, LookupError, ArithmeticError):
        raise MismatchError(f"expected {_expected(cls)}") from None
    check_zone(value, example)
    has_offset = cls is datetime.datetime and type(value.tzinfo) is datetime.timezone
    if has_offset and example is not None:
        return zones.with_same_offset(value, example.tzinfo) or value
    return value


def has_plain_text(cls: type) -> bool:
    """Return whether `read` supports a class, and needs no present value to choose a subclass."""
    return cls in _EXPECTED or (issubclass(cls, enum.Enum) and bool(cls.__members__))


def flag_of(number: int, cls: Any) -> Any:
    """Return the combination of members that has this value, or raise `MismatchError`."""
    members = [it for it in cls.__members__.values() if it._value_ & number == it._value_]
    flag = functools.reduce(operator.or_, members, cls(0))
    if flag._value_ != number:
        raise MismatchError(f"expected {_expected(cls)}")
    return flag


def check_zone(value: Any, example: Any) -> None:
    """Refuse a time that Python can't compare with `example`, because only one has a time zone."""
    if example is None or type(value) not in (datetime.datetime, datetime.time):
        return
    if example.tzinfo is None and value.tzinfo is not None:
        raise MismatchError("expected a time without an offset, like the present one")
    if example.tzinfo is not None and value.tzinfo is None:
        raise MismatchError("expected a time with an offset such as Z or +01:00")


def _expected(cls: Any) -> str:
    if issubclass(cls, enum.Enum):
        several = ", or several with | between them" if issubclass(cls, enum.Flag) else ""
        return f"one of {', '.join(cls.__members__):.400}{several}"
    return _EXPECTED.get(cls, f"the text of a value of type {cls.__name__}")


def _parsed(text: str, cls: Any) -> Any:
    if issubclass(cls, enum.Enum):
        return _member(text, cls)
    if cls is bool:
        return {"true": True, "false": False}[text.lower()]
    if cls is int and (found := _INTEGER.fullmatch(text)):
        return int(text, 16 if found["hexadecimal"] else 10)
    if cls is float and _FLOAT.fullmatch(text):
        return float(text)
    if cls is datetime.timedelta and (found := re.fullmatch(DURATION, text)):
        days, hours, minutes, seconds = map(float, found.groups("0"))
        return datetime.timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds)
    if cls is datetime.datetime and text.endswith("]"):
        return zones.parse(text)
    if cls is complex or cls not in SINGLE:
        return cls(text)
    return SINGLE[cls].read(text.replace(" UTC", "Z"), {})


def _member(text: str, cls: Any) -> Any:
    """Return the member with this name, or else the member with this value."""
    members = cls.__members__
    name = text.removeprefix(f"{cls.__name__}.")
    if name in members:
        return members[name]
    for member in members.values():
        if type(member._value_) in (str, int) and str(member._value_) == text:
            return member
    if not issubclass(cls, enum.Flag):
        raise ValueError
    if text.isdecimal():
        return flag_of(int(text), cls)
    names = (it.strip().removeprefix(f"{cls.__name__}.") for it in text.split("|"))
    return functools.reduce(operator.or_, (members[it] for it in names))
