"""A schedule, which gives each due time of a job to one client.

This is an ordinary hosted class: `concoord replica -o concoord.object.schedule.Schedule`. Programs
use it through `concoord.proxy.schedule.Schedule`.

The object never computes a due time. Clients do, and pass it as an argument, so it is in the log.
Replicas therefore agree even if their time zone data differs. The object stores the rule only to
pass it to the clients.

The object has one due time, and at most one client holds it:

1. `define` sets the rule and the first due time.
2. `take` waits until that time, and returns it with a new fencing token.
3. `complete` replaces it by the next due time.
4. If the holder calls `release` or its session ends, the next waiter gets the same due time.

Due times are wall clock times, in milliseconds since 1970. `timeout` and `delay` are seconds.

Clusters store this file and pickles of its classes. So it also runs in workers of release 2.0, and
keeps the attributes, fields and timer methods of that release.
"""

from __future__ import annotations

import dataclasses
import datetime
import math
import time
from typing import TYPE_CHECKING, Any

import concoord
from concoord.exception import BlockingReturn

if TYPE_CHECKING:
    from concoord._waits import Command

CHECK_INTERVAL_MS = 10_000
"""How often the object checks the wall clock time while clients wait.

Timers use log time, which stands still without a leader. One long timer would fire late.
"""

DELAY_MIN_MS = 10
"""The shortest timer. It limits the checks while the wall clock time stands still."""

TIME_MAX_MS = 250_000_000_000_000
"""The latest due time, in the year 9892. Python can't represent dates after the year 9999."""


@dataclasses.dataclass
class Request:
    """A call of `take`."""

    session: int
    id: int
    """A random number of the client, by which it can cancel the request even after the reply."""
    timer: int | None = None
    """The timer of its timeout."""


class Schedule:
    """The due times of one job, and the clients that wait for them."""

    def __init__(self) -> None:
        """Start without a rule."""
        self.rule: dict[str, Any] | None = None
        self.due_ms = 0
        self.attempts = 0
        """How often `due_ms` was assigned."""
        self.failures = 0
        """How many of these attempts ended with `release`."""
        self.retry_at_ms = 0
        """The earliest time of the next attempt."""
        self.last_assigned_ms = 0
        """The latest due time that was assigned."""
        self.new_rule_due_ms: int | None = None
        """The first due time of a rule that was defined during the current run."""
        self.holder: Request | None = None
        self.token = 0
        self.waiters: dict[Command, Request] = {}
        """The parked calls of `take`, in order."""
        self.early_cancellations: dict[int, int] = {}
        """The session of each unknown request id that was cancelled, until that session ends."""
        self.timer: int | None = None
        self.lost_calls: dict[int, int] = {}
        """The number from `call_when_lost` for each session that the state refers to."""

    def now(self) -> int:
        """Return the wall clock time.

        This method is not read-only, because those see the time of the last log entry.
        """
        return _now_ms()

    def define(self, rule: dict[str, Any], first_due_ms: int) -> bool:
        """Set the rule. Return whether the schedule has it now.

        A different rule is refused unless `first_due_ms` is later than all assigned due times.
        """
        if not isinstance(rule, dict):
            message = f"a rule is a dict, not {type(rule).__name__}"
            raise TypeError(message)
        _check_time(first_due_ms, after_ms=0)
        if rule == self.rule:
            return True
        if first_due_ms <= self.last_assigned_ms:
            return False
        self.rule = rule
        if self.attempts:
            self.new_rule_due_ms = first_due_ms
        else:
            self.due_ms = first_due_ms
        self._dispatch()
        return True

    def take(
        self, request_id: int, timeout: float | None, _concoord_command: Command
    ) -> dict[str, Any] | None:
        """Wait for the due time, and return the run. Return None after `timeout` seconds."""
        if timeout is not None:
            check_seconds("timeout", timeout)
        if self.early_cancellations.pop(request_id, None) is not None:
            self._watch_sessions()
            return None
        request = Request(_concoord_command.client.session, request_id)
        if not self.waiters and self._remaining_ms() == 0:
            return self._assign(request)
        if timeout == 0:
            return None
        if timeout is not None:
            request.timer = concoord.call_later(timeout, "_expire", _concoord_command)
        self.waiters[_concoord_command] = request
        self._dispatch()
        raise BlockingReturn

    def complete(self, token: int, next_due_ms: int) -> bool:
        """End the run, and set the next due time. Return False if the token is no longer valid."""
        if not self._is_valid(token):
            return False
        _check_time(next_due_ms, after_ms=self.due_ms)
        self.due_ms = self.new_rule_due_ms or next_due_ms
        self.holder, self.new_rule_due_ms = None, None
        self.attempts = self.failures = 0
        self._dispatch()
        return True

    def release(self, token: int, delay: float = 0) -> bool:
        """Count a failure, and repeat the due time after `delay`. Check the token as above."""
        check_seconds("delay", delay)
        if not self._is_valid(token):
            return False
        self.holder, self.retry_at_ms = None, _now_ms() + math.ceil(delay * 1000)
        self.failures += 1
        self._dispatch()
        return True

    def cancel(self, request_id: int, _concoord_command: Command) -> None:
        """Undo a call of `take` whose caller may have missed the reply."""
        waiter = next((each for each, it in self.waiters.items() if it.id == request_id), None)
        if waiter is not None:
            self._expire(waiter)
        elif self.holder and self.holder.id == request_id:
            self.holder = None
            self._dispatch()
        else:
            # The call of `take` may arrive after this cancellation.
            self.early_cancellations[request_id] = _concoord_command.client.session
            self._watch_sessions()

    @concoord.readonly
    def status(self) -> dict[str, Any]:
        """Return the rule, the due time and its attempts, and the number of waiters."""
        return {
            "rule": self.rule,
            "due_ms": self.due_ms or None,
            "attempts": self.attempts,
            "waiters": len(self.waiters),
        }

    @concoord.readonly
    def __str__(self) -> str:
        """Describe the state in one line."""
        if self.rule is None:
            return "no rule"
        due = datetime.datetime.fromtimestamp(self.due_ms / 1000, datetime.timezone.utc)
        state = f"attempt {self.attempts} is running" if self.holder else "not running"
        return f"due {due:%Y-%m-%d %H:%M:%S} UTC, {state}, {len(self.waiters)} waiting"

    def __concoord_migrate__(self) -> None:
        """Watch the sessions that release 2.0 has stored."""
        self.lost_calls = getattr(self, "lost_calls", {})
        self._watch_sessions()

    def __concoord_cancelled__(self, command: Command) -> None:
        """Forget a waiter that has stopped waiting."""
        self._remove(command)
        self._dispatch()

    def __concoord_lost__(self, session: int) -> None:
        """Take the place of `call_when_lost` in cluster version 1."""
        self._lost(session)

    __concoord_lost__.replaced_by = "_watch_sessions"  # type: ignore[attr-defined]

    def _watch_sessions(self) -> None:
        """Let the end of a session call `_lost` if the state refers to it, and only then."""
        requests = [*self.waiters.values(), *([self.holder] if self.holder else [])]
        sessions = {each.session for each in requests}.union(self.early_cancellations.values())
        for session in self.lost_calls.keys() - sessions:
            concoord.cancel_later(self.lost_calls.pop(session))
        for session in sorted(sessions - self.lost_calls.keys()):
            if (number := _call_when_lost(session)) is not None:
                self.lost_calls[session] = number

    def _lost(self, session: int) -> None:
        """Forget the waiters of a session, and repeat its due time. This is no failure."""
        for command in [each for each in self.waiters if each.client.session == session]:
            self._remove(command)
        self.early_cancellations = {
            id_: owner for id_, owner in self.early_cancellations.items() if owner != session
        }
        if self.holder and self.holder.session == session:
            self.holder = None
        self._dispatch()

    def _dispatch(self) -> None:
        """Assign the due time to the first waiter if it has come. Otherwise set a timer."""
        self._watch_sessions()
        if self.timer is not None:
            concoord.cancel_later(self.timer)
            self.timer = None
        remaining_ms = self._remaining_ms()
        if remaining_ms is None or not self.waiters:
            return
        if remaining_ms == 0:
            first = next(iter(self.waiters))
            concoord.wake(first, self._assign(self._remove(first)))
        else:
            # All schedules check at the same times, so that one log entry serves them all.
            check_ms = CHECK_INTERVAL_MS - round(concoord.log_time() * 1000) % CHECK_INTERVAL_MS
            delay_ms = max(DELAY_MIN_MS, min(remaining_ms, check_ms))
            self.timer = concoord.call_later(delay_ms / 1000, "_dispatch")

    def _remaining_ms(self) -> int | None:
        """Return the time until the run is due; None without a rule, or while it is held."""
        if self.rule is None or self.holder:
            return None
        return max(0, max(self.due_ms, self.retry_at_ms) - _now_ms())

    def _assign(self, request: Request) -> dict[str, Any]:
        self.holder, self.last_assigned_ms = request, self.due_ms
        self.attempts += 1
        self._watch_sessions()
        # Tokens start from the time, so they also grow if the object is removed and created again.
        self.token = max(self.token + 1, _now_ms() * 1000)
        return {
            "rule": self.rule,
            "due_ms": self.due_ms,
            "now_ms": _now_ms(),
            "token": self.token,
            "attempt": self.attempts,
            "failures": self.failures,
        }

    def _is_valid(self, token: int) -> bool:
        return self.holder is not None and token == self.token

    def _expire(self, command: Command) -> None:
        self._remove(command)
        concoord.wake(command, None)
        self._dispatch()

    def _remove(self, command: Command) -> Request:
        request = self.waiters.pop(command)
        if request.timer is not None:
            concoord.cancel_later(request.timer)
        return request


def _call_when_lost(session: int) -> int | None:
    """Let the end of a session call `_lost`. Return None in cluster version 1."""
    try:
        return concoord.call_when_lost(session, "_lost", session)
    except (AttributeError, RuntimeError):
        return None


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _check_time(time_ms: int, after_ms: int) -> None:
    if not isinstance(time_ms, int) or not after_ms < time_ms <= TIME_MAX_MS:
        message = f"a due time is milliseconds since 1970, later than {after_ms}: got {time_ms!r}"
        raise ValueError(message)


def check_seconds(name: str, seconds: float) -> None:
    """Raise `ValueError` unless the argument with that name is a duration."""
    if not isinstance(seconds, int | float) or not 0 <= seconds <= 1e9:
        message = f"{name} must be between 0 and 1e9 seconds, not {seconds!r}"
        raise ValueError(message)
