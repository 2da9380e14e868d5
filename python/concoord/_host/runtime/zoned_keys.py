"""Handles stored keys that contain a `datetime`, after the rules of its time zone have changed.

An index or a `SortedDict` stores each key twice: as a *sort key*, the bytes that order the records,
and as a pickle. The sort key of a `datetime` is its moment, but the pickle has the local time and
the name of the zone. With other zone data, the pickle therefore loads as another moment.

- `as_stored` and `values_as_stored` give such a loaded key the offset that it had when it was
  stored, so that the key finds its record again.
- `earlier_sort_keys` lets a unique index refuse a local time that it has under its old moment.

These functions decide the results of logged calls, so their behaviour must not change.
"""

from __future__ import annotations

import datetime
import functools
import itertools
import operator
import zoneinfo
from typing import TYPE_CHECKING, Any

from concoord._base import rules
from concoord._concoord import index_key, sort_key
from concoord._values import caller_warnings
from concoord._values.sort_kinds import MICROSECOND, Kind, local_microseconds

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._base.index import Index

AWARE = int(Kind.AWARE_DATETIME)
"""Begins the sort key of a `datetime` with a zone. A key without this byte contains none."""

_FIXED_ZONES = "timezone", "TzInfo"
"""The names of the classes of zones with a fixed offset, in Python and in pydantic."""

_NO_TIME = datetime.timedelta()
_HOUR = datetime.timedelta(hours=1)
_HISTORY_YEARS = range(1970, 2040)
"""The years in which `_offsets_of` looks for the offsets of a zone."""

_CORRECTIONS = (_HOUR,)
"""By how much a release of the time zone database may have corrected the offset of a time."""
_EARLY_CORRECTIONS = _HOUR / 2, _HOUR, 2 * _HOUR
"""The corrections for a time before `_SETTLED_SINCE_YEAR`, where they have varied more."""
_SETTLED_SINCE_YEAR = 2000

_UNINHABITED = "-00"
"""The abbreviation of a zone while the database has no local time for it.

Older releases of the database may have given such a time any of the `_WHOLE_HOURS` as its offset.
"""
_WHOLE_HOURS = frozenset(it * _HOUR for it in range(-12, 15))

_HEAD_BYTES = 4
"""The sort key of a number begins with this many bytes: its kind, its sign and its exponent.

The driver's `sort_key.rs` defines the encoding.
"""
_EXPONENT_ZERO = 0x8000


def as_stored(key: Any, stored: bytes) -> Any:
    """Return a loaded key with the moments that its stored sort key has.

    Usually that is `key` itself. If new rules of a zone have moved a `datetime` in the key, that
    `datetime` keeps its local time, and gets its former offset in place of its zone.
    """
    if AWARE not in stored or not rules.current.survives_zone_changes or not _has_zone(key):
        return key
    if sort_key(key) == stored:
        return key
    try:
        restored = _restored(key, stored)
        return restored if sort_key(restored) == stored else key
    except (ValueError, OverflowError):
        # The sort keys differ for another reason, such as a new value of a member of an enum.
        return key


def values_as_stored(index: Index, values: tuple[Any, ...], stored: bytes) -> tuple[Any, ...]:
    """Do what `as_stored` does, for the values in an entry of an index.

    `stored` has the sort keys of these values, and then the name of the object. If a value has
    moved, the caller gets a warning, since the object's attribute is now another moment.
    """
    if all(map(_is_fixed, values)) or not rules.current.survives_zone_changes:
        return values
    try:
        restored = tuple(_restored_parts(values, stored))
    except (ValueError, OverflowError):
        return values
    if any(map(operator.is_not, restored, values)):
        caller_warnings.add(
            f"the index {index} has a key that was stored under other rules of its time zone. It "
            "stays the same moment, so its local time is another key now: store it again"
        )
    return restored


def earlier_sort_keys(values: tuple[Any, ...]) -> list[bytes]:
    """Return the sort keys that the values of a new entry may have had under older zone rules.

    A unique index looks under each of these sort keys for another object with the same local times.
    The old rules are unknown, so these are guesses. The list is empty if no value has zone rules.
    """
    if not rules.current.survives_zone_changes:
        return []
    times = list(_times_with_rules(values))
    found = []
    try:
        shifts = [_likely_shifts(it) for it in times]
        for group in _groups(times):
            for shift in sorted(set.intersection(*(shifts[at] for at in group))):
                moved = (_shifted(it, shift) if at in group else it for at, it in enumerate(times))
                found.append(joined(_replaced(values, moved)))
    except (ValueError, OverflowError):  # a time is near the first or the last year of `datetime`
        return []
    return found


def _times_with_rules(key: Any) -> Iterator[datetime.datetime]:
    """Yield each `datetime` in a key whose zone is no fixed offset, also from nested tuples."""
    if isinstance(key, tuple):
        for part in key:
            yield from _times_with_rules(part)
    elif _has_rules(key):
        yield key


def _has_rules(value: Any) -> bool:
    return _has_zone(value) and type(value.tzinfo).__name__ not in _FIXED_ZONES


def _groups(times: list[datetime.datetime]) -> list[tuple[int, ...]]:
    """Return the positions in `times` of each group that one change of zone rules may have moved.

    The groups are each time alone, all times of one zone, and all times.
    """
    positions = range(len(times))
    zones = [getattr(it.tzinfo, "key", None) for it in times]
    groups = {(at,) for at in positions} | {tuple(positions)}
    groups |= {tuple(at for at in positions if zones[at] == it) for it in zones}
    return sorted(groups - {()})


def _likely_shifts(time: datetime.datetime) -> set[datetime.timedelta]:
    """Return by how much the offset of a local time may have differed under older rules."""
    corrections = _CORRECTIONS if time.year >= _SETTLED_SINCE_YEAR else _EARLY_CORRECTIONS
    shifts = {sign * it for it in corrections for sign in (1, -1)}
    if isinstance(time.tzinfo, zoneinfo.ZoneInfo):
        present = time.utcoffset() or _NO_TIME
        offsets = _WHOLE_HOURS if time.tzname() == _UNINHABITED else _offsets_of(time.tzinfo)
        shifts |= {it - present for it in offsets if it != present}
    return shifts


def _shifted(time: datetime.datetime, shift: datetime.timedelta) -> datetime.datetime:
    return time.replace(tzinfo=datetime.timezone((time.utcoffset() or _NO_TIME) + shift))


@functools.lru_cache(maxsize=1024)
def _offsets_of(zone: zoneinfo.ZoneInfo) -> frozenset[datetime.timedelta]:
    """Return the offsets that a zone has had, from one sample in each month.

    If a zone has changed its offset, older rules have predicted that a former offset would last.
    """
    months = itertools.product(_HISTORY_YEARS, range(1, 13))
    times = (datetime.datetime(year, month, 15, tzinfo=zone) for year, month in months)
    return frozenset(it.utcoffset() or _NO_TIME for it in times)


def _replaced(key: Any, times: Iterator[datetime.datetime]) -> Any:
    """Return a key in which the next of `times` replaces each `datetime` with zone rules."""
    if isinstance(key, tuple):
        return tuple(_replaced(it, times) for it in key)
    return next(times) if _has_rules(key) else key


def joined(values: tuple[Any, ...]) -> bytes:
    """Return the sort keys of these values in a row, also if they are too large for one entry."""
    return b"".join(index_key((it,)) for it in values)


def _is_fixed(key: Any) -> bool:
    """Return true only if no zone rules can move a value. It is fast for `str` and `datetime`."""
    if type(key) is datetime.datetime:
        return key.tzinfo is None or type(key.tzinfo) is datetime.timezone
    return type(key) is str or not _has_zone(key)


def _has_zone(key: Any) -> bool:
    if isinstance(key, tuple):
        return any(map(_has_zone, key))
    return isinstance(key, datetime.datetime) and key.tzinfo is not None


def _restored(key: Any, stored: bytes) -> Any:
    """Return a key with the offsets that give it the sort key at the beginning of `stored`."""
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
        stored = stored[len(index_key((restored[-1],))) :]
    return restored


def _moment_in(stored: bytes) -> int:
    """Return the moment, in microseconds, of the `datetime` whose sort key begins `stored`."""
    length = int.from_bytes(stored[2:_HEAD_BYTES], "big") - _EXPONENT_ZERO
    # Each byte is two decimal digits plus 1. Zeros at the end of the number are left out.
    pairs = stored[_HEAD_BYTES:].partition(b"\0")[0]
    return int("".join(f"{pair - 1:02}" for pair in pairs).ljust(length, "0")[:length])
