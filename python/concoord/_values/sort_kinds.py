"""The kinds of values that may be keys. The driver's `sort_key.rs` encodes them."""

from __future__ import annotations

import datetime
import decimal
import enum
import uuid
from typing import Any

from concoord._base import rules
from concoord._values import arrays

INT_BITS_MAX = 8192
"""A larger integer is too large for a key, and slow to convert."""

MICROSECOND = datetime.timedelta(microseconds=1)

_CONTEXT = decimal.Context(traps=[])


class Kind(enum.IntEnum):
    """The first byte of a sort key. Values that Python can't compare have this order."""

    NONE = 0x08
    """Only for a whole value in an index."""
    NUMBER = 0x10
    TEXT = 0x20
    BYTES = 0x28
    MEMBER = 0x30
    DATE = 0x40
    NAIVE_DATETIME = 0x42
    AWARE_DATETIME = 0x44
    NAIVE_TIME = 0x46
    AWARE_TIME = 0x48
    DURATION = 0x4A
    UUID = 0x60
    TUPLE = 0x70


def simplify(value: Any) -> tuple[Kind, bytes | int | decimal.Decimal]:
    """Return the kind of a value that is no `str` or tuple, and what has its order in that kind."""
    match value:
        case datetime.datetime():
            kinds = Kind.NAIVE_DATETIME, Kind.AWARE_DATETIME
            return _moment(kinds, value)
        case datetime.time():
            return _moment((Kind.NAIVE_TIME, Kind.AWARE_TIME), value)
        case int() | float() | decimal.Decimal():
            return Kind.NUMBER, _exact(value)
        case datetime.date():
            return Kind.DATE, value.toordinal()
        case datetime.timedelta():
            return Kind.DURATION, value // MICROSECOND
        case bytes():
            return Kind.BYTES, value
        case uuid.UUID():
            return Kind.UUID, value.bytes
        case enum.Enum() if value._name_ in type(value).__members__:
            return Kind.MEMBER, value._name_.encode()
        case _ if _has_numpy_keys() and arrays.is_real(value):
            return Kind.NUMBER, _exact(value.item())
    message = (
        f"a key can't be of type {type(value).__name__}: use a str, bytes, a number, a date or "
        "time, a UUID, a member of an enum, or a tuple of these"
    )
    raise TypeError(message)


def local_microseconds(value: datetime.datetime | datetime.time) -> int:
    """Return the date and the time of day as one number, without regard to the zone."""
    days = value.toordinal() if isinstance(value, datetime.datetime) else 0
    seconds = ((days * 24 + value.hour) * 60 + value.minute) * 60 + value.second
    return seconds * 1_000_000 + value.microsecond


def _has_numpy_keys() -> bool:
    # A worker creates and indexes the default object before it knows the cluster version. It then
    # follows the rules of a version without indexes, in which no call can use a key.
    return rules.current.has_numpy_keys or not rules.current.has_indexes


def _moment(kinds: tuple[Kind, Kind], value: Any) -> tuple[Kind, int]:
    local, offset = local_microseconds(value), value.utcoffset()
    return (kinds[0], local) if offset is None else (kinds[1], local - offset // MICROSECOND)


def _exact(number: float | decimal.Decimal) -> decimal.Decimal:
    if isinstance(number, int) and number.bit_length() > INT_BITS_MAX:
        raise ValueError("the number is too large for a key")
    # In a context of its own, since that of the user may refuse a `float`.
    exact = decimal.Decimal(number, _CONTEXT)
    if exact.is_nan():
        raise ValueError("a key can't be NaN, which has no place in an order")
    return exact
