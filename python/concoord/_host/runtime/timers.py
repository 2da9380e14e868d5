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
from concoord._values.forwarding import NOT_GIVEN

__all__ = ["Client", "Command", "Parked", "PlainCommand", "Timer"]


def call_later(seconds: Duration, method: str, /, *args: Any, **kwargs: Any) -> int:
    """Set a timer that calls a method of the current object after a duration.

    >>> @concoord.atomic
    ... class Seat:
    ...     def reserve(self):
    ...         self.is_free = False
    ...         concoord.call_later("15m", "_release")
    ...
    ...     def _release(self):
    ...         self.is_free = True
    >>> db = LocalObjects(Seat)
    >>> db.get(Seat, "7A").reserve()
    >>> db.advance(minutes=15)
    >>> db.get(Seat, "7A").is_free
    True

    Use this function in a method. The timer is stored with the object, and so are its arguments,
    which are not copied. Timers fire in the order of their times, and the timers of one object with
    the same time fire in the order of their creation. If many timers become due at once, a read may
    see an object whose due timers have not fired yet.

    The duration also passes while the folder is closed or the cluster is down, and a timer that is
    due by then fires before the first call. The time between a backup and its restore does not
    count. Nor does an outage that begins while the cluster's time is ahead, or that ends while the
    clocks are behind.

    If the method raises an exception, the object keeps the timer as failed, for
    `concoord timers retry`. The method's changes stay, unless the method is atomic, or an index
    refuses the new values.

    Args:
        seconds: A `Duration`. Even with 0, the timer fires only after the running call, with a
            later log entry.
        method: The name of the method. Its result is ignored, and its exception is logged.
        *args: The positional arguments of the method.
        **kwargs: The keyword arguments of the method.

    Returns:
        A number for `concoord.cancel_later`.

    Raises:
        TypeError: `method` is no string.
        AttributeError: The object has no such method.
        RuntimeError: The running method is read-only.
    """
    check_timer("call_later", method)
    if not isinstance(method, str):
        raise TypeError("call_later needs the name of a method, as a str")
    if isinstance(seconds, datetime):
        raise TypeError("call_later needs a duration: for a datetime, use concoord.call_at")
    delay: Any = seconds if determinism.is_version_1() else to_seconds("seconds", seconds)
    due = scope.current.clock_ms + max(0, -int(-delay * 1000 // 1))
    return add_timer(min(due, DUE_MAX_MS), method, args, kwargs)


def call_at(when: float | datetime, method: str, /, *args: Any, **kwargs: Any) -> int:
    """Set a timer that calls a method of the current object at a time of the wall clock.

    >>> from datetime import datetime, timezone
    >>> @concoord.atomic
    ... class Auction:
    ...     def start(self, end):
    ...         concoord.call_at(end, "_close")
    ...
    ...     def _close(self):
    ...         self.is_closed = True
    >>> end = datetime(2040, 6, 1, 12, tzinfo=timezone.utc)
    >>> LocalObjects(Auction).get(Auction, "vase").start(end)

    The timer fires once `time.time()` has reached `when`. Unlike a timer of `concoord.call_later`,
    this timer follows the clocks of the hosts if they are set. It may then fire ten seconds late.

    Args:
        when: A `datetime` with a time zone, or seconds since 1970.
        method: The name of the method. Its result is ignored, and its exception is logged.
        *args: The positional arguments of the method.
        **kwargs: The keyword arguments of the method.

    Returns:
        A number for `concoord.cancel_later`.

    Raises:
        TypeError: `when` is a `datetime` without a time zone, or `method` is no string.
        AttributeError: The object has no such method.
        RuntimeError: The running method is read-only.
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
    """Cancel a timer of the current object.

    >>> @concoord.atomic
    ... class Seat:
    ...     def reserve(self):
    ...         self.timer = concoord.call_later("15m", "_release")
    ...
    ...     def pay(self):
    ...         return concoord.cancel_later(self.timer)
    ...
    ...     def _release(self):
    ...         concoord.remove_self()
    >>> seat = LocalObjects(Seat).get(Seat, "7A")
    >>> seat.reserve()
    >>> seat.pay(), seat.pay()
    (True, False)

    Args:
        number: A result of `concoord.call_later`, `concoord.call_at` or `concoord.call_when_lost`
            in the same object.

    Returns:
        True if the timer was pending. False if it has fired, or was cancelled before.
    """
    return scope.waits_to_change("cancel_later").stop_timer(number)


def log_time() -> float:
    """Return the seconds on the clock of `concoord.call_later`, to measure a duration in methods.

    >>> @concoord.atomic
    ... class Stopwatch:
    ...     def start(self):
    ...         self.started = concoord.log_time()
    ...
    ...     def stop(self):
    ...         return concoord.log_time() - self.started
    >>> db = LocalObjects(Stopwatch)
    >>> db.get(Stopwatch).start()
    >>> db.advance(90)
    >>> db.get(Stopwatch).stop()
    90.0

    Unlike `time.time()`, this clock does not jump when the clock of a running host is set. It
    includes the time during which the folder was closed or the cluster was down.

    Raises:
        RuntimeError: The running method is read-only.
    """
    scope.waits_to_change("log_time")
    return scope.current.clock_ms / 1000


def wake(command: Command, value: Any = NOT_GIVEN, /) -> bool:
    """End a call that waits because its method has raised `BlockingReturn`.

    >>> from concoord.exception import BlockingReturn
    >>> class Gate:
    ...     def __init__(self):
    ...         self.waiting = []
    ...
    ...     def wait(self, _concoord_command):
    ...         self.waiting.append(_concoord_command)
    ...         raise BlockingReturn
    ...
    ...     def open(self):
    ...         while self.waiting:
    ...             concoord.wake(self.waiting.pop(), "come in")

    A method must not sleep, because that would stop all other calls. To make its caller wait, the
    method stores its `_concoord_command`, and raises `BlockingReturn`. A later call or timer of the
    same object ends the wait with this function. A wait can also end in these ways:

    - The client cancels the call. ConCoord then calls the object's hook
      `__concoord_cancelled__(self, command)`, which should forget the call.
    - The client's session ends. To forget the call then, use `concoord.call_when_lost`.
    - The object is removed, and the call raises `ObjectRemovedError`.
    - A client resets the object with `__concoordinit__`, and the call raises `RuntimeError`.

    Classes that were written for the original ConCoord raise `UnblockingReturn` instead, or use the
    locks and conditions of `concoord.threadingobject`.

    Args:
        command: The `_concoord_command` of the waiting call. ConCoord passes that last parameter to
            a method that declares it. For a type checker, give the parameter a default, as in
            `_concoord_command=None`.
        value: What the waiting call returns. If the value is an exception, the call raises it. By
            default, the call returns the value of its `BlockingReturn`.

    Returns:
        False if the call no longer waits, and otherwise True.
    """
    waits = scope.waits_to_change("wake")
    if value is NOT_GIVEN or (value is True and not rules.current.wakes_with_true):
        value = waits.planned_result(command)
    return waits.wake(command, value)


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
