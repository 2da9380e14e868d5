"""Keeps a stored key findable when the rules of its time zone change.

The sort key of a `datetime` is its moment, but its pickle has the local time and the name of the
zone. With other zone data, that pickle loads as another moment. Such a key is then given the offset
that it had when it was stored. A caller who uses its local time gets a warning.
"""

from __future__ import annotations

import datetime
import functools
import itertools
import operator
import zoneinfo
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules
from concoord._concoord import index_key, sort_key
from concoord._values import caller_warnings
from concoord._values.sort_kinds import MICROSECOND, Kind, local_microseconds

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from concoord._base.index import Index
    from concoord._concoord import RecordRange

AWARE = int(Kind.AWARE_DATETIME)
"""A sort key without this byte has no time zone."""

_END = b"\xff"
_FIXED_ZONES = "timezone", "TzInfo"
_NO_TIME = datetime.timedelta()
_HOUR = datetime.timedelta(hours=1)
_HISTORY_YEARS = range(1970, 2040)

_CORRECTIONS = (_HOUR,)
_EARLY_CORRECTIONS = _HOUR / 2, _HOUR, 2 * _HOUR
_SETTLED_SINCE_YEAR = 2000
"""The time zone database has made larger corrections only for the years before."""

_UNINHABITED = "-00"
"""The database has no local time for such a place. Older rules may have guessed any."""
_WHOLE_HOURS = frozenset(it * _HOUR for it in range(-12, 15))

_NEAR_KEYS_MAX = 16
"""So many keys are checked on each side of a bound."""

_HEAD_BYTES = 4
"""The kind, the sign and the exponent of a number. The driver's `sort_key.rs` has the encoding."""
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


def values_as_stored(index: Index, values: tuple[Any, ...], stored: bytes) -> tuple[Any, ...]:
    """As `as_stored`, for the values of an entry of an index. Its name follows their sort keys.

    If they have moved, the caller gets a warning: the object's attributes are other moments now.
    """
    if all(map(_is_fixed, values)) or not rules.current.survives_zone_changes:
        return values
    try:
        restored = tuple(_restored_parts(values, stored))
    except (ValueError, OverflowError):
        return values
    if any(map(operator.is_not, restored, values)):
        _warn(f"the index {index}")
    return restored


def _warn(subject: str) -> None:
    caller_warnings.add(
        f"{subject} has a key that was stored under other rules of its time zone. It stays the "
        "same moment, so its local time is another key now: store it again"
    )


class Keys(NamedTuple):
    """The stored keys of a mapping or an index."""

    subject: str
    records: RecordRange
    values_of: Callable[[Any], tuple[Any, ...]]
    """Returns the values of the key of a loaded record."""

    def check_lookup(self, values: tuple[Any, ...]) -> None:
        """Warn if new rules have moved a key that begins with these moments or local times."""
        if not _movable_times(values):
            return
        # The neighbours matter only if the key itself is absent.
        found = self._first(joined(values))
        self._check(found or [key for it in earlier_sort_keys(values) for key in self._first(it)])

    def check_bound(self, values: tuple[Any, ...], bound: object) -> None:
        """Warn if new rules have moved a key near the bound of the value after these."""
        if earlier := earlier_sort_keys((*values, bound)):
            at = joined((*values, bound))
            before = self.records.scan(min(earlier), at, is_reverse=True, count=_NEAR_KEYS_MAX)
            stop = max(earlier) + _END
            self._check(
                before + self.records.scan(at, stop, is_reverse=False, count=_NEAR_KEYS_MAX)
            )

    def check_fixed_bound(self, values: tuple[Any, ...], bound: object) -> None:
        """Warn if new rules have moved one of the two keys beside a bound that has no rules."""
        if (
            rules.current.survives_zone_changes
            and _has_zone(bound)
            and not _movable_times((bound,))
        ):
            prefix, at = joined(values), joined((*values, bound))
            self._check(self.records.scan(prefix, at, is_reverse=True, count=1))
            self._check(self.records.scan(at, prefix + _END, is_reverse=False, count=1))

    def _first(self, prefix: bytes) -> list[bytes]:
        return self.records.scan(prefix, prefix + _END, is_reverse=False, count=1)

    def _check(self, keys: list[bytes]) -> None:
        if any(map(self._has_moved, keys)):
            _warn(self.subject)

    def _has_moved(self, stored: bytes) -> bool:
        try:
            values = self.values_of(self.records.peek(stored))
            return _has_zone(values) and not stored.startswith(joined(values))
        except MemoryError:
            raise
        except Exception:  # the call itself may not need that record
            return False


def earlier_sort_keys(values: tuple[Any, ...]) -> list[bytes]:
    """Return the sort keys that these local times have probably had under older rules."""
    times = _movable_times(values)
    found = []
    try:
        shifts = [_likely_shifts(it) for it in times]
        for group in _groups(times):
            for shift in sorted(set.intersection(*(shifts[at] for at in group))):
                moved = (_shifted(it, shift) if at in group else it for at, it in enumerate(times))
                found.append(joined(_replaced(values, moved)))
    except (ValueError, OverflowError):  # near the ends of the calendar
        return []
    return found


def _movable_times(values: tuple[Any, ...]) -> list[datetime.datetime]:
    return list(_times_with_rules(values)) if rules.current.survives_zone_changes else []


def _times_with_rules(key: Any) -> Iterator[datetime.datetime]:
    if isinstance(key, tuple):
        for part in key:
            yield from _times_with_rules(part)
    elif _has_rules(key):
        yield key


def _has_rules(value: Any) -> bool:
    return _has_zone(value) and type(value.tzinfo).__name__ not in _FIXED_ZONES


def _groups(times: list[datetime.datetime]) -> list[tuple[int, ...]]:
    """Return the positions that may have moved together: each alone, those of a zone, and all."""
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
    """Return all that a zone has had. Older rules have predicted that one of them would last."""
    months = itertools.product(_HISTORY_YEARS, range(1, 13))
    times = (datetime.datetime(year, month, 15, tzinfo=zone) for year, month in months)
    return frozenset(it.utcoffset() or _NO_TIME for it in times)


def _replaced(key: Any, times: Iterator[datetime.datetime]) -> Any:
    if isinstance(key, tuple):
        return tuple(_replaced(it, times) for it in key)
    return next(times) if _has_rules(key) else key


def joined(values: tuple[Any, ...]) -> bytes:
    """Return the sort keys of these values, also if they are too large for one entry."""
    return b"".join(index_key((it,)) for it in values)


def _is_fixed(key: Any) -> bool:
    """Return whether no rules of a zone can move a value. This is quick for the usual ones."""
    if type(key) is datetime.datetime:
        return key.tzinfo is None or type(key.tzinfo) is datetime.timezone
    return type(key) is str or not _has_zone(key)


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
        stored = stored[len(index_key((restored[-1],))) :]
    return restored


def _moment_in(stored: bytes) -> int:
    """Decode the positive integer at the beginning of a sort key."""
    length = int.from_bytes(stored[2:_HEAD_BYTES], "big") - _EXPONENT_ZERO
    pairs = stored[_HEAD_BYTES:].partition(b"\0")[0]
    return int("".join(f"{pair - 1:02}" for pair in pairs).ljust(length, "0")[:length])
