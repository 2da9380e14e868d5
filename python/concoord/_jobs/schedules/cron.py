"""Compiles a cron expression and a time zone to a timetable, which `object/_timetable.py` reads.

`cronsim` parses the expression, and lists the values that match each field. It never sees the time
zone, because it misplaces some times when the clocks change.
"""

from __future__ import annotations

import bisect
import datetime
import functools
import itertools
import re
from typing import TYPE_CHECKING

from concoord.object._timetable import DAY, SEARCH_YEARS, Timetable, after, month_kind

if TYPE_CHECKING:
    from collections.abc import Iterator

NICKNAMES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}

_SAMPLE_YEARS = range(2001, 2029)
"""These years contain each month with each possible length and first weekday."""

_SCAN_SECONDS = 2 * DAY
"""No zone changes its clocks twice within this time."""


def expand(expression: str) -> str:
    """Replace a nickname by its fields. Raise `ValueError` for other syntax of crontab files."""
    text = expression.strip()
    if text.lower() in NICKNAMES:
        return NICKNAMES[text.lower()]
    if text.lower() == "@reboot":
        reason = "a schedule has no start to run at: call the job when your program starts"
    elif text.startswith("@"):
        reason = f"the nicknames are {', '.join(NICKNAMES)}. For an interval, give every="
    elif zone := re.match(r"(?:CRON_)?TZ\s*=\s*[\"']?([^\s\"']*)", text):
        reason = f"remove the time zone from it, and give timezone={zone[1]!r}"
    else:
        return expression
    raise _invalid(expression, reason)


@functools.lru_cache(maxsize=4096)
def timetable(expression: str, zone: datetime.tzinfo, year: int) -> Timetable:
    """Return the timetable of an expression, from the beginning of a year of UTC on."""
    try:
        import cronsim
    except ImportError as error:
        message = "a cron expression needs the package cronsim: pip install cronsim"
        raise ImportError(message) from error
    fields = expand(expression).split()
    if len(fields) not in (5, 6):
        raise _invalid(expression, "it needs five fields, or six with the seconds first")
    second, minute, hour, day, month, weekday = ["0", *fields][-6:]
    try:
        cronsim.CronSim(" ".join(fields), _first_day(year))
        table = {
            "seconds": _bits(f"{second} 0 1 1 *", "minute"),
            "minutes": _bits(f"{minute} 0 1 1 *", "minute"),
            "hours": _bits(f"0 {hour} 1 1 *", "hour"),
            "months": _bits(f"0 0 1 {month} *", "month"),
            "days": _days(f"0 0 {day} * {weekday}"),
            "offsets": _offsets(zone, year),
            "is_fixed": not minute.startswith("*") and not hour.startswith("*"),
        }
        after(table, _timestamp(year) * 1000)
    except (cronsim.CronSimError, ValueError) as error:
        raise _invalid(expression, str(error)) from None
    return table


@functools.lru_cache(maxsize=1024)
def _bits(expression: str, unit: str) -> int:
    """Return the values of one unit in the times of a year that match."""
    matches = _matches(expression, _first_day(2001), _first_day(2002))
    return sum(1 << getattr(match, unit) for match in matches)


@functools.lru_cache(maxsize=1024)
def _days(expression: str) -> tuple[int, ...]:
    """Return the days that match, for each kind of month."""
    months = {month_kind(*it): it for it in itertools.product(_SAMPLE_YEARS, range(1, 13))}

    def days(year: int, month: int) -> int:
        end = _first_day(year + month // 12, month % 12 + 1)
        return sum(1 << match.day for match in _matches(expression, _first_day(year, month), end))

    return tuple(days(*months[kind]) for kind in sorted(months))


def _matches(
    expression: str, start: datetime.datetime, end: datetime.datetime
) -> Iterator[datetime.datetime]:
    import cronsim

    matches = cronsim.CronSim(expression, start - datetime.timedelta(seconds=1))
    return itertools.takewhile(lambda match: match < end, matches)


@functools.lru_cache(maxsize=1024)
def _offsets(zone: datetime.tzinfo, year: int) -> tuple[tuple[int, int], ...]:
    """Return the changes of a zone's offset, as far as a search from the end of a year goes."""

    def offset(timestamp: int) -> int:
        shown = datetime.datetime.fromtimestamp(timestamp, zone).utcoffset()
        return round(shown.total_seconds()) if shown else 0

    start = _timestamp(year) - _SCAN_SECONDS
    changes = [(start, offset(start))]
    for end in range(start, _timestamp(year + SEARCH_YEARS + 2), _SCAN_SECONDS):
        if (new := offset(end)) != changes[-1][1]:
            times = range(end - _SCAN_SECONDS, end + 1)
            at = bisect.bisect_left(times, True, key=lambda it: offset(it) != changes[-1][1])
            changes.append((times[at], new))
    return tuple(changes)


def _first_day(year: int, month: int = 1) -> datetime.datetime:
    return datetime.datetime(year, month, 1)


def _timestamp(year: int) -> int:
    return round(_first_day(year).replace(tzinfo=datetime.UTC).timestamp())


def _invalid(expression: str, reason: str) -> ValueError:
    return ValueError(f"invalid cron expression {expression!r}: {reason}")
