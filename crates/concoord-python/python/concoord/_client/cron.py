"""The due times of cron expressions.

`cronsim` parses an expression, and lists the local times that match it. It never sees the time
zone, because it misplaces some times when the clocks change. This module converts the local times
to timestamps, by the rules of Debian's cron:

- A job at *fixed* times runs once for each local time. If the clocks repeat that time, the job runs
  at the first one. If they skip it, the job runs at the moment at which they change.
- A job whose minute or hour begins with `*` runs whenever the clocks show a time that matches.
"""

from __future__ import annotations

import bisect
import datetime
import itertools
import re

NICKNAMES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}

SEARCH_YEARS = 50
"""An expression is never due if it has no due time in so many years."""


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


def next_due(expression: str, after: datetime.datetime) -> int:
    """Return the first due time after a time, in its zone. The result is seconds since 1970."""
    try:
        import cronsim
    except ImportError as error:
        message = "a cron expression needs the package cronsim: pip install cronsim"
        raise ImportError(message) from error
    fields = expand(expression).split()
    if len(fields) not in (5, 6):
        raise _invalid(expression, "it needs five fields, or six with the seconds first")
    is_fixed = not any(field.startswith("*") for field in fields[-5:-3])

    def first_from(start: datetime.datetime) -> int:
        matches = cronsim.CronSim(" ".join(fields), start.replace(tzinfo=None))
        for local in itertools.takewhile(lambda it: it.year <= after.year + SEARCH_YEARS, matches):
            for due in _timestamps(local.replace(tzinfo=after.tzinfo), is_fixed=is_fixed):
                if due > after.timestamp():
                    return due
        raise _invalid(expression, "it is never due")

    # If the clocks are about to go back, earlier local times come again.
    repeated = datetime.timedelta(seconds=after.replace(fold=1).timestamp() - after.timestamp())
    try:
        return min(map(first_from, [after, after - repeated] if repeated else [after]))
    except cronsim.CronSimError as error:
        raise _invalid(expression, str(error)) from None


def _timestamps(local: datetime.datetime, *, is_fixed: bool) -> list[int]:
    """Return when a job runs for a local time, in order."""
    # The local time by the offset from UTC before a change of the clocks, and by the one after it.
    old, new = (round(local.replace(fold=fold).timestamp()) for fold in (0, 1))
    if old <= new:
        return [old] if is_fixed else [old, new]
    if not is_fixed:
        return []

    # The clocks skip this time. They change between `new` and `old`.
    def has_changed(timestamp: int) -> bool:
        shown = datetime.datetime.fromtimestamp(timestamp, local.tzinfo)
        return shown.utcoffset() != local.replace(fold=0).utcoffset()

    return [new + bisect.bisect_left(range(new, old), True, key=has_changed)]


def _invalid(expression: str, reason: str) -> ValueError:
    return ValueError(f"invalid cron expression {expression!r}: {reason}")
