"""The parked calls, timers and owned locks of one object. They are part of its record."""

from __future__ import annotations

import bisect
import collections
import math
import time
from typing import TYPE_CHECKING, Any

from concoord._host import version as _version
from concoord._host import waits as _waits
from concoord._host.runtime import determinism
from concoord._host.runtime.copies import IMMUTABLE
from concoord._host.waits import DUE_MAX_MS, WALL_CLOCK, Command, Timer, Waits, call_id

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from concoord._host.waits import Key, Parked, Queue

OWN: Key = ("", "")
"""The key of the object in its own `Waits`. So its record does not name its class."""

SESSIONS = range(1 << 64)

UNCHANGING = IMMUTABLE | {Command}


class ObjectWaits(Waits):
    """The `Waits` of one object. Its timers have their own numbers."""

    def __init__(self, state: tuple[Any, ...] | None = None) -> None:
        """Start with nothing, or with what `state` has returned."""
        self._lost: dict[int, Timer] = {}
        """The calls of `call_when_lost`, by their numbers. Each has its session as `due`."""
        self._has_plain_calls = False
        """Whether `is_plain` has accepted all calls that are parked now."""
        super().__init__()
        if state is not None:
            self.restore(state)

    def restore(self, state: tuple[Any, ...] | None) -> None:
        """Replace the contents by what `state` has returned."""
        state = state or ({}, [], {}, {}, 0)
        self._parked, self._timers, self._owned, self._lost, self.last_number = state
        self._has_plain_calls = False
        self._reset_step()

    @classmethod
    def split(cls, shared: Waits) -> Callable[[Key], ObjectWaits]:
        """Return a function that gives each object its part of a `Waits` of version 1."""
        parked, timers, owned, last_number, *_ = shared.__getstate__()
        parts: dict[Key, Any] = collections.defaultdict(lambda: ({}, [], {}, {}))
        for call, each in parked.items():
            parts[each.key][0][call] = each._replace(key=OWN)
        for timer in timers:
            parts[timer.key][1].append(timer._replace(key=OWN))
        for number, (key, lock) in owned.items():
            parts[key][2][number] = OWN, lock
        # An object may remember the number of a timer that has fired, so no number is used again.
        return lambda key: cls((*parts[key], last_number))

    def state(self) -> tuple[Any, ...] | None:
        """Return what the record must contain."""
        if not self.last_number and not self._parked:
            return None
        return self._parked, self._timers, self._owned, self._lost, self.last_number

    def is_plain(self) -> bool:
        """Return whether a shallow copy is enough for an undo."""
        self._has_plain_calls = self._has_plain_calls or all(map(_is_plain, self._parked.values()))
        if not self._has_plain_calls:
            return False
        for timer in self.timers:
            if timer.kwargs or not UNCHANGING.issuperset(map(type, timer.args)):
                return False
        return not self._owned

    def blocking_outcome(self, error: BaseException) -> tuple[bool, Any] | None:
        """Park the current call or wake others, as `Waits.blocking_outcome` does."""
        outcome = super().blocking_outcome(error)
        if outcome is not None and outcome[0] and self.command is not None:
            self._has_plain_calls &= _is_plain(self._parked[call_id(self.command)])
        return outcome

    def move(self, command: Command, queue: Queue) -> bool:
        """Move a parked call to another queue, as `Waits.move` does."""
        self._has_plain_calls = False
        return super().move(command, queue)

    @property
    def timers(self) -> tuple[Timer, ...]:
        """All calls that the object will make to itself."""
        return *self._timers, *self._lost.values()

    def first_timers(self) -> list[Timer]:
        """Return the first timer of `call_later` and the first of `call_at`, if there are any."""
        timers = self._timers
        if timers and timers[0].due < WALL_CLOCK <= timers[-1].due:
            return [timers[0], timers[bisect.bisect(timers, DUE_MAX_MS, key=lambda it: it.due)]]
        return timers[:1]

    def has_sessions(self) -> bool:
        """Return whether the end of any session concerns the object."""
        return bool(self._parked or self._owned or self._lost)

    def has_owned(self) -> bool:
        """Return whether a session owns one of the object's locks."""
        return bool(self._owned)

    def has_lost_calls(self) -> bool:
        """Return whether a call of `call_when_lost` is pending."""
        return bool(self._lost)

    def sessions(self) -> Iterator[tuple[int, int]]:
        """Yield each such session: with the number of a parked call, or with 0."""
        yield from self._parked
        for _, owned in self._owned.values():
            yield from ((each, 0) for each in owned._concoord_owners())  # noqa: SLF001 - of `Owned`
        yield from ((call.due, 0) for call in self._lost.values())

    def is_parked(self, session: int, sequence: int) -> bool:
        """Return whether that call is parked here."""
        return (session, sequence) in self._parked

    def lost_calls(self, session: int) -> list[Timer]:
        """Return the calls to make at the end of a session, in the order in which they were set."""
        return [call for call in self._lost.values() if call.due == session]

    def set_lost_call(self, session: int, method: str, args: Any, kwargs: Any) -> int:
        """Make the object call a method when a session ends. Return a number."""
        self._check_may_change("call_when_lost")
        if type(session) is not int or session not in SESSIONS or not isinstance(method, str):
            message = "call_when_lost needs a session, as an int, and the name of a method"
            raise TypeError(message)
        call = Timer(session, self._next_number(), OWN, method, args, kwargs)
        self._lost[call.number] = call
        return call.number

    def stop_timer(self, number: int) -> bool:
        """Stop a timer or a call for a lost session. Return False if none is pending."""
        return super().stop_timer(number) or self._lost.pop(number, None) is not None

    def _stop(self, is_stopped: Any) -> None:
        super()._stop(is_stopped)
        self._lost = {number: call for number, call in self._lost.items() if not is_stopped(call)}


def call_at(when: float, method: str, /, *args: Any, **kwargs: Any) -> int:
    """Call a method of the current object once `time.time()` has reached `when`.

    Use it for dates. Unlike a timer of `call_later`, this one is not delayed by the time that the
    cluster was down. Return a number for `cancel_later`.
    """
    if _version.is_old_worker() and not determinism.is_loading():
        message = "call_at needs ConCoord 2.1 or later on all replicas"
        raise RuntimeError(message)
    if not (isinstance(when, int | float) and math.isfinite(when) and isinstance(method, str)):
        message = "call_at needs seconds since 1970, as time.time() has them, and a method's name"
        raise TypeError(message)
    # A timer in the past would sort before those that have waited longer. `LocalObjects` advances
    # only log time.
    if not (_version.is_worker and when > time.time()):
        return _waits.call_later(when - time.time(), method, *args, **kwargs)
    if _waits.check_method is not None:
        _waits.check_method(method)
    return _waits.current().set_wall_timer(math.ceil(round(when * 1000, 3)), method, args, kwargs)


def _is_plain(call: Parked) -> bool:
    return call.queue is None and type(call.value) in IMMUTABLE
