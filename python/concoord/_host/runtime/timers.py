"""The functions for timers and parked calls.

Pickles also look for the classes of `waits.py` here, by the old name `concoord._waits`.
"""

from __future__ import annotations

import math
import time
from datetime import datetime
from typing import Any

from concoord._base import rules
from concoord._base.duration import Duration, to_seconds
from concoord._base.old_names import add_old_names
from concoord._host.runtime import determinism, scope
from concoord._host.waits import (
    DUE_MAX_MS,
    WALL_CLOCK,
    Client,
    Command,
    Parked,
    PlainCommand,
    Timer,
)

__all__ = ["Client", "Command", "Parked", "PlainCommand", "Timer"]


def call_later(seconds: Duration, method: str, /, *args: Any, **kwargs: Any) -> int:
    """Call a method of the current object after a duration. Return a number for `cancel_later`.

    Use it in methods of replicated objects. All replicas make the call at the same place among the
    calls of clients. The time is that of the cluster's clock, which stands still while there is no
    leader. The call is never made with the current log entry, even if `seconds` is 0. Its result is
    ignored, and an exception is logged.

    While the cluster has the version of release 2.0, `seconds` must be a number.
    """
    check_timer("call_later", method)
    if not isinstance(method, str):
        raise TypeError("call_later needs the name of a method, as a str")
    delay: Any = seconds if determinism.is_version_1() else to_seconds("seconds", seconds)
    due = scope.current.clock_ms + max(0, -int(-delay * 1000 // 1))
    return add_timer(min(due, DUE_MAX_MS), method, args, kwargs)


def call_at(when: float | datetime, method: str, /, *args: Any, **kwargs: Any) -> int:
    """Call a method of the current object once `time.time()` has reached `when`.

    `when` is a `datetime` with a time zone, or seconds since 1970. Unlike a timer of `call_later`,
    this one is not delayed by the time that the cluster was down. Return a number for
    `cancel_later`.
    """
    if determinism.is_version_1():
        raise RuntimeError("call_at needs ConCoord 2.1 or later on all replicas")
    if isinstance(when, datetime) and (rules.current.takes_datetimes or determinism.is_loading()):
        if when.utcoffset() is None:
            raise TypeError("call_at needs a datetime with a time zone, such as timezone.utc")
        when = when.timestamp()
    if not (isinstance(when, int | float) and math.isfinite(when) and isinstance(method, str)):
        raise TypeError(
            "call_at needs seconds since 1970, as time.time() has them, and a method's name"
        )
    # A timer in the past would sort before those that have waited longer. `LocalObjects` has only
    # log time.
    if not (rules.is_worker and when > time.time()):
        return call_later(when - time.time(), method, *args, **kwargs)
    check_timer("call_at", method)
    return add_timer(
        WALL_CLOCK + min(math.ceil(round(when * 1000, 3)), DUE_MAX_MS), method, args, kwargs
    )


def cancel_later(number: int, /) -> bool:
    """Cancel a call of `call_later` or `call_when_lost`. Return False if none is pending."""
    return scope.waits_to_change("cancel_later").stop_timer(number)


def log_time() -> float:
    """Return the seconds on the clock that `call_later` uses. Use it to measure durations.

    Unlike `time.time()`, it does not jump when the clock of a host is set, and it stands still
    while there is no leader. So it never runs faster than real time. It raises `RuntimeError` in
    read-only methods.
    """
    scope.waits_to_change("log_time")
    return scope.current.clock_ms / 1000


def wake(command: Command, value: Any = True, /) -> bool:
    """End a call that `BlockingReturn` parked. Return False if it no longer waits.

    The call returns `value`, or raises it if it is an exception. With `True`, it returns the value
    of its `BlockingReturn`.
    """
    return scope.waits_to_change("wake").wake(command, value)


def check_timer(function: str, method: object, *, must_exist: bool = False) -> None:
    """Check that the current object may set a timer, and that it has the method."""
    if scope.running is not None and isinstance(method, str):
        scope.running.check_method(method, must_exist)
    scope.waits_to_change(function)


def add_timer(due: int, method: str, args: Any, kwargs: Any, *, is_lost_call: bool = False) -> int:
    """Add a timer to the current object, and return its number."""
    waits = scope.waits()
    number = scope.current.timer_number(waits.last_number)
    waits.add_timer(Timer(due, number, waits.key, method, args, kwargs), is_lost_call=is_lost_call)
    return number


# Objects may store these functions. Keep the module names that earlier releases wrote into pickles.
call_at.__module__ = "concoord._host.object_waits"
for _stored in call_later, cancel_later, log_time, wake:
    _stored.__module__ = Command.__module__
add_old_names(__name__)
