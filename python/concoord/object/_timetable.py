"""Computes due times from a timetable: plain data that needs neither time zone files nor a parser.

A client compiles the timetable of a rule (`_client/cron.py`). Clients and replicas then get the
same due times from it, whatever their hosts have installed. Clusters store this file.

The timetable of an interval has only the key `every_ms`. That of a cron expression has these:

- `seconds`, `minutes`, `hours`, `months`: an int with a bit for each value that matches.
- `days`: the same for the days of each kind of month, as `month_kind` numbers them.
- `offsets`: pairs of a time and the offset from UTC that begins then, in seconds. The first offset
  also holds before its time, and the last one for ever.
- `is_fixed`: false if the minute or the hour begins with `*`.

When the clocks change, the rules of Debian's cron apply:

- A job at *fixed* times runs once for each local time. If the clocks repeat that time, the job runs
  at the first one. If they skip it, the job runs at the moment at which they change.
- Another job runs whenever the clocks show a time that matches.
"""

from __future__ import annotations

import bisect
import calendar
import datetime
from typing import Any

Timetable = dict[str, Any]

SEARCH_YEARS = 50
"""An expression is never due if it has no due time in so many years."""

DAY = 24 * 60 * 60
_EPOCH = datetime.date(1970, 1, 1).toordinal()


def after(table: Timetable, time_ms: int) -> int:
    """Return the first due time after a time. Both are milliseconds since 1970."""
    if "every_ms" in table:
        every_ms: int = table["every_ms"]
        return (time_ms // every_ms + 1) * every_ms
    first, offsets = time_ms // 1000 + 1, table["offsets"]
    horizon = first + SEARCH_YEARS * 366 * DAY
    current = max(0, bisect.bisect_left(offsets, first, key=lambda it: it[0]) - 1)
    for index in range(current, len(offsets)):
        start, offset = offsets[index] if index else (first, offsets[0][1])
        end = offsets[index + 1][0] if index + 1 < len(offsets) else horizon
        local = max(start, first) + offset
        if index and table["is_fixed"]:
            # Continue from what the clocks showed before they changed.
            shown = start + offsets[index - 1][1]
            local = shown if start >= first else max(local, shown)
        match = _first_match(table, local, end + offset)
        if match is not None:
            return int(max(start, match - offset)) * 1000
    message = "it is never due"
    raise ValueError(message)


def latest(table: Timetable, due_ms: int, until_ms: int) -> int:
    """Return the last due time up to `until_ms`, or `due_ms` if none follows that one."""
    if after(table, due_ms) > until_ms:
        return due_ms
    times = range(due_ms, until_ms + 1)
    return times[bisect.bisect_right(times, until_ms, key=lambda it: after(table, it))]


def month_kind(year: int, month: int) -> int:
    """Return a number below 28. Months with the same length and first weekday share it."""
    weekday, length = calendar.monthrange(year, month)
    return (length - 28) * 7 + weekday


def _first_match(table: Timetable, start: int, end: int) -> int | None:
    """Return the first local time that matches in a range of local seconds since 1970."""
    for day in range(start // DAY, end // DAY + 1):
        date = datetime.date.fromordinal(_EPOCH + day)
        is_month = table["months"] >> date.month & 1
        if is_month and table["days"][month_kind(date.year, date.month)] >> date.day & 1:
            second = _first_second(table, max(0, start - day * DAY))
            if second is not None:
                return day * DAY + second if day * DAY + second < end else None
    return None


def _first_second(table: Timetable, start: int) -> int | None:
    """Return the first second of a day that matches, from `start` on."""
    for hour in _values(table["hours"], start // 3600, 24):
        for minute in _values(table["minutes"], start // 60 - hour * 60, 60):
            begin = hour * 3600 + minute * 60
            for second in _values(table["seconds"], start - begin, 60)[:1]:
                return begin + second
    return None


def _values(bits: int, start: int, stop: int) -> list[int]:
    return [value for value in range(max(0, start), stop) if bits >> value & 1]
