"""Reads the durations that the Python API takes.

The source of a class in `concoord.object` must not import this module: clusters store that source,
and later releases must still run it. Its proxy converts the durations.
"""

from __future__ import annotations

import datetime
from typing import TYPE_CHECKING, Any, TypeAlias

from concoord._base.argument_types import check_type
from concoord._concoord import parse_seconds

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

parse_text: Callable[[str], float | None] = parse_seconds
"""Returns the seconds of a text. The worker replaces it, since old logs need the old parser."""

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
        if (seconds := parse_text(duration)) is not None:
            return seconds
    elif hasattr(duration, "__float__"):
        return float(duration)
    # A method may have stored this text, so the replay of an old log depends on it.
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
