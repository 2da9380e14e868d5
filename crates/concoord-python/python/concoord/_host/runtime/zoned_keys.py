"""Keeps a stored key findable when the rules of its time zone change.

The sort key of a `datetime` is its moment, but its pickle has the local time and the name of the
zone. With other zone data, that pickle loads as another moment. Such a key is then given the offset
that it had when it was stored.
"""

from __future__ import annotations

import datetime
from typing import Any

from concoord._concoord import sort_key
from concoord._host import rules
from concoord._values.sort_kinds import MICROSECOND, Kind, local_microseconds

AWARE = int(Kind.AWARE_DATETIME)
"""A sort key without this byte has no time zone."""

_HEAD_BYTES = 4
"""The kind, the sign and the exponent of a number. `src/sort_key.rs` has the encoding."""
_EXPONENT_ZERO = 0x8000


def as_stored(key: Any, stored: bytes) -> Any:
    """Return a loaded key, or an equivalent of it that has the sort key `stored`."""
    if AWARE not in stored or not rules.current.survives_zone_changes or not _has_zone(key):
        return key
    if sort_key(key) == stored:
        return key
    try:
        restored = _restored(key, stored)
        return restored if sort_key(restored) == stored else key
    except (ValueError, OverflowError):
        # It differs for another reason, such as a new value of a member of an enum.
        return key


def values_as_stored(values: tuple[Any, ...], stored: bytes) -> tuple[Any, ...]:
    """As `as_stored`, for the values of an entry of an index. Its name follows their sort keys."""
    if AWARE not in stored or not rules.current.survives_zone_changes or not _has_zone(values):
        return values
    try:
        return tuple(_restored_parts(values, stored))
    except (ValueError, OverflowError):
        return values


def _has_zone(key: Any) -> bool:
    if isinstance(key, tuple):
        return any(map(_has_zone, key))
    return isinstance(key, datetime.datetime) and key.tzinfo is not None


def _restored(key: Any, stored: bytes) -> Any:
    """Return the key whose sort key is at the beginning of `stored`."""
    if not _has_zone(key) or stored.startswith(sort_key(key)):
        return key
    if isinstance(key, tuple):
        return tuple.__new__(type(key), _restored_parts(key, stored[1:]))
    offset = (local_microseconds(key) - _moment_in(stored)) * MICROSECOND
    return key.replace(tzinfo=datetime.timezone(offset))


def _restored_parts(parts: tuple[Any, ...], stored: bytes) -> list[Any]:
    restored = []
    for part in parts:
        restored.append(_restored(part, stored))
        stored = stored[len(sort_key(restored[-1])) :]
    return restored


def _moment_in(stored: bytes) -> int:
    """Decode the positive integer at the beginning of a sort key."""
    length = int.from_bytes(stored[2:_HEAD_BYTES], "big") - _EXPONENT_ZERO
    pairs = stored[_HEAD_BYTES:].partition(b"\0")[0]
    return int("".join(f"{pair - 1:02}" for pair in pairs).ljust(length, "0")[:length])
