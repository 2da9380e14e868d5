"""Reads the durations that the Python API takes.

The source of a class in `concoord.object` must not import this module: clusters store that source,
and workers of release 2.0 run it. Its proxy converts the durations.
"""

from __future__ import annotations

import datetime
import re
from typing import TYPE_CHECKING, Any, TypeAlias

from concoord._base.argument_types import check_type

if TYPE_CHECKING:
    from collections.abc import Callable

Duration: TypeAlias = float | datetime.timedelta | str
"""The type of each parameter that takes a length of time.

>>> from datetime import timedelta
>>> for timeout in 90, timedelta(seconds=90), "1m30s":
...     concoord.open("./data", shop, timeout=timeout).close()

A duration is a number of seconds, a `timedelta`, or text such as `"250ms"`, `"10s"`, `"1h30m"` or
`"2d"`.
"""

_UNITS_MS = {
    "ms": 1,
    **dict.fromkeys(("s", "sec", "second", "seconds"), 1000),
    **dict.fromkeys(("m", "min", "minute", "minutes"), 60_000),
    **dict.fromkeys(("h", "hour", "hours"), 3_600_000),
    **dict.fromkeys(("d", "day", "days"), 86_400_000),
    **dict.fromkeys(("w", "week", "weeks"), 604_800_000),
}
_NUMBER = r"[0-9]{1,20}(?:\.[0-9]{0,20})?|\.[0-9]{1,20}"
_PART = rf"({_NUMBER})\s*({'|'.join(_UNITS_MS)})(?![a-z])\s*"

needs_numbers: Callable[[], bool] = lambda: False  # noqa: E731 - the worker replaces it
"""Whether the running method must fail as in release 2.0, where all durations are numbers."""


def to_seconds(name: str, duration: object) -> float:
    """Return the seconds of the argument with that name. The caller checks their range.

    Text has the units `ms`, `s`, `m`, `h`, `d` and `w`, or words such as `min` and `days`. A number
    without a unit is seconds. The commands and the gateway read the same texts.
    """
    if isinstance(duration, datetime.timedelta):
        return duration.total_seconds()
    if isinstance(duration, str):
        text = duration.strip().strip("\ufeff\u200b").strip()
        if re.fullmatch(f"(?:{_NUMBER})(?:[eE][-+]?[0-9]{{1,2}})?", text):
            return float(text)
        if re.fullmatch(f"(?:{_PART})+", text):
            total_ms = sum(float(n) * _UNITS_MS[unit] for n, unit in re.findall(_PART, text))
            # Without rounding, 1.1 hours would be 3960.0000000000005 seconds.
            return round(total_ms / 1000, 9)
    elif hasattr(duration, "__float__"):
        return float(duration)
    message = (
        f"{name} must be a number of seconds, a timedelta, or text such as '250ms', '10s', "
        f"'1h30m' or '2d', not {duration!r:.60}"
    )
    raise (ValueError if isinstance(duration, str) else TypeError)(message)


def optional_seconds(name: str, duration: object) -> Any:
    """Return the seconds of an argument that may be `None`. Numbers keep their type."""
    if duration is None or isinstance(duration, int | float) or needs_numbers():
        return duration
    return to_seconds(name, duration)


def with_units(seconds: object, units: dict[str, float]) -> datetime.timedelta:
    """Return the sum of the argument `seconds` and of keyword arguments such as `hours`."""
    for name, count in units.items():
        check_type(name, count, int | float, "a number")
    return datetime.timedelta(seconds=to_seconds("seconds", seconds), **units)
