"""A schedule, which gives each due time of a job to one client, or starts a job of `Jobs` for it.

This is an ordinary hosted class: `concoord replica -o concoord.object.schedule.Schedule`. Programs
use it through `concoord.proxy.schedule.Schedule`.

The object uses no time zone data, which differs between hosts. Clients compute the due times, and
pass them as arguments. The object stores the rule only to pass it to the clients.

The object has one due time, and at most one client holds it:

1. `define` sets the rule and the first due time.
2. `take` waits until that time, and returns it with a new fencing token.
3. `begin` confirms that the client has got it. From now on, its loss counts as a failure.
4. `complete` replaces it by the next due time.
5. If the holder calls `release` or its session ends, the next waiter gets the same due time.

A rule with a task needs no client. A timer starts the job and sets the next due time in one step,
from the timetable that came with the rule.

A rule holds until it is replaced or paused. Its due times that have come by then stay in the
backlog, and run before later ones.

Due times are wall clock times, in milliseconds since 1970. `timeout` and `delay` are seconds.

Clusters store this file, pickles of its classes, and timers that name its methods.
"""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import hashlib
import math
import time
from typing import TYPE_CHECKING, Any

import concoord
from concoord.exception import AccessDeniedError, BlockingReturn, ObjectRemovedError
from concoord.object import _migrations, _timetable

if TYPE_CHECKING:
    from concoord._host.waits import Command

CHECK_INTERVAL_MS = 10_000
"""How often the object checks the wall clock time while clients wait.

Timers use log time, which ignores that a clock is set. One long timer would then fire late.
"""

RETRY_MS_MAX = 300_000
"""The wait after a job that can't be started doubles from `CHECK_INTERVAL_MS` up to this."""

READY_JOBS_MAX = 100
"""So many jobs of a rule may wait for a worker. Timers run even above a quota."""

BACKLOG_MAX = 100
"""So many earlier rules keep their missed due times."""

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


@dataclasses.dataclass
class Span:
    """The due times of an earlier rule that have come, and are not completed."""

    rule: dict[str, Any]
    timetable: _timetable.Timetable | None
    first_ms: int
    until_ms: int


class Schedule:
    """The due times of one job, and the clients that wait for them."""

    def __init__(self) -> None:
        """Start without a rule."""
        self.rule: dict[str, Any] | None = None
        self.task: dict[str, Any] | None = None
        """The job to start for each due time: its `queue`, and arguments of `Jobs.start`."""
        self.timetable: _timetable.Timetable | None = None
        """The due times of a rule with a task."""
        self.started_ms: list[int] = []
        """The due times of the latest jobs."""
        self.first_task_ms: int | None = None
        """Since when it has tasks. So other schedules with its name give jobs other step keys."""
        self.error: str | None = None
        """Why the last job could not be started."""
        self.is_paused = False
        self.backlog: list[Span] = []
        """The oldest first. If there is one, `due_ms` belongs to it."""
        self.due_ms = 0
        self.attempts = 0
        """How often `due_ms` was assigned."""
        self.failures = 0
        """How many attempts failed: runs released or lost after `begin`, or starts of the job."""
        self.retry_at_ms = 0
        """The earliest time of the next attempt."""
        self.last_assigned_ms = 0
        """The latest due time that was assigned."""
        self.new_rule_due_ms: int | None = None
        """The first due time of the rule, while there is a backlog."""
        self.holder: Request | None = None
        self.has_begun = False
        """Whether the holder has called `begin`."""
        self.limit_timer: int | None = None
        """The timer of the holder's time limit."""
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

    def define(
        self,
        rule: dict[str, Any],
        first_due_ms: int,
        task: dict[str, Any] | None = None,
        timetable: _timetable.Timetable | None = None,
        *,
        replace: bool = True,
        earlier: list[tuple[dict[str, Any], _timetable.Timetable]] | None = None,
    ) -> bool:
        """Set the rule, unless there is one and `replace` is False.

        A task needs an earlier call of `Jobs.permit_rule` of its queue, in the same session, and
        in `earlier` each of the `untimed_rules` with its timetable. Return False if the client must
        try again: one is missing, or `first_due_ms` is no longer the next due time.
        """
        if not isinstance(rule, dict):
            message = f"a rule is a dict, not {type(rule).__name__}"
            raise TypeError(message)
        _check_time(first_due_ms, after_ms=0)
        if task is not None:
            _check_time(_timetable.after(timetable or {}, first_due_ms), after_ms=first_due_ms)
            try:
                self._check_planner(task["queue"])
            except AccessDeniedError:
                self._remove_if_unused()
                raise
        if self.rule is not None and not replace:
            return True
        may_predate_reset = _rewound_ms() > 0 and first_due_ms < self.due_ms
        if may_predate_reset and _now_ms() < first_due_ms:
            # These due times were set before a `concoord clock reset`.
            self._end_attempt(has_failed=False)
            self.backlog, self.new_rule_due_ms = [], None
            self.retry_at_ms = self.attempts = self.failures = 0
        # Another timetable for the same rule comes from newer time zone data.
        elif (rule, task, timetable) == (self.rule, self.task, self.timetable):
            # Only a due time that has not passed on its way here shows whether ours is too late.
            # If ours comes within a minute, the period may be shorter than the client's round trip.
            is_soon = self.due_ms < _now_ms() + 60_000
            return is_soon or not may_predate_reset
        known = [each for each, _ in earlier or ()]
        is_incomplete = task is not None and any(it not in known for it in self.untimed_rules())
        if is_incomplete or self._is_past(first_due_ms):
            return False
        self._end_rule(min(_now_ms(), first_due_ms - 1))
        for span in self.backlog:
            if span.timetable is None and earlier and span.rule in known:
                span.timetable = earlier[known.index(span.rule)][1]
        if task != self.task:
            self.started_ms = []
        self.rule, self.task, self.timetable = rule, task, timetable
        self._note_first_task()
        if task is not None:
            for command in list(self.waiters):
                self._remove(command)
                concoord.wake(command, no_runs_error(concoord.object_name()))
        if self.error is not None:
            self.error, self.retry_at_ms, self.failures = None, 0, 0
        self._begin_rule(first_due_ms)
        return True

    def pause(self) -> bool:
        """Start nothing until `resume`. Return False if there is no rule."""
        if self.rule is not None:
            self._end_rule(_now_ms())
            self.is_paused = True
        self._dispatch()
        return self.is_paused

    def resume(self, rule: dict[str, Any], first_due_ms: int) -> bool:
        """Continue with a due time of that rule. Return False if the client must try again."""
        _check_time(first_due_ms, after_ms=0)
        if self.rule is None or (
            self.is_paused and (rule != self.rule or self._is_past(first_due_ms))
        ):
            self._dispatch()
            return False
        if self.is_paused:
            self.is_paused = False
            self._begin_rule(first_due_ms)
        return True

    def take(
        self,
        request_id: int,
        timeout: float | None,
        _concoord_command: Command,
        *,
        needs_rule: bool = False,
    ) -> dict[str, Any] | None:
        """Wait for the due time, and return the run. Return None after `timeout` seconds."""
        if timeout is not None:
            check_seconds("timeout", timeout)
        if self.early_cancellations.pop(request_id, None) is not None:
            self._dispatch()
            return None
        if needs_rule and self.rule is None:
            self._dispatch()
            message = "the schedule was removed"
            raise ObjectRemovedError(message)
        if self.task is not None:
            raise no_runs_error(concoord.object_name())
        request = Request(_concoord_command.client.session, request_id)
        if not self.waiters and self._remaining_ms() == 0:
            return self._assign(request)
        if timeout == 0:
            self._remove_if_unused()
            return None
        if timeout is not None:
            request.timer = concoord.call_later(timeout, "_expire", _concoord_command)
        self.waiters[_concoord_command] = request
        self._dispatch()
        raise BlockingReturn

    def begin(self, token: int, time_limit: float | None = None) -> bool | None:
        """Confirm a run, and limit its time. Check the token as `complete` does."""
        if time_limit is not None:
            check_seconds("time_limit", time_limit)
        if not self._is_valid(token):
            return self._refusal()
        if not self.has_begun and time_limit is not None:
            self.limit_timer = concoord.call_later(time_limit, "_exceed_limit")
        self.has_begun = True
        return True

    def complete(self, token: int, next_due_ms: int) -> bool | None:
        """End the run, and set the next due time.

        Return False if the token is no longer valid, and None if the schedule was removed.
        """
        if not self._is_valid(token):
            return self._refusal()
        _check_time(next_due_ms, after_ms=self.due_ms)
        self._end_attempt(has_failed=False)
        self._advance(next_due_ms)
        self._dispatch()
        return True

    def release(self, token: int, delay: float = 0) -> bool | None:
        """Count a failure, and repeat the due time after `delay`. Check the token as above."""
        check_seconds("delay", delay)
        if not self._is_valid(token):
            return self._refusal()
        self._end_attempt(has_failed=True)
        self.retry_at_ms = _now_ms() + math.ceil(delay * 1000)
        self._dispatch()
        return True

    def cancel(self, request_id: int, _concoord_command: Command) -> None:
        """Undo a call of `take` whose caller may have missed the reply."""
        waiter = next((each for each, it in self.waiters.items() if it.id == request_id), None)
        if waiter is not None:
            self._expire(waiter)
        elif self.holder and self.holder.id == request_id:
            self._end_attempt(has_failed=False)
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
            "paused": self.is_paused,
            "task": self.task,
            "error": self.error,
        }

    @concoord.readonly
    def untimed_rules(self) -> list[dict[str, Any]]:
        """Return the rules that may have missed due times, and have no timetable."""
        rules = [*((it.rule, it.timetable) for it in self.backlog), (self.rule, self.timetable)]
        return [rule for rule, timetable in rules if rule is not None and timetable is None]

    @concoord.readonly
    def __str__(self) -> str:
        """Describe the state in one line."""
        if self.rule is None:
            return "no rule"
        due = datetime.datetime.fromtimestamp(self.due_ms / 1000, datetime.UTC)
        state = f"attempt {self.attempts} is running" if self.holder else "not running"
        if self.task is not None:
            state = f"can't start its job ({self.error})" if self.error else "starts a job"
        when = "paused" if self.is_paused else f"due {due:%Y-%m-%d %H:%M:%S} UTC"
        return f"{when}, {state}, {len(self.waiters)} waiting"

    def __concoord_holders__(self) -> dict[int, float]:
        """Return the session that has the run, and since when: a token begins with that time."""
        since_ms = self.token // 1000 - _rewound_ms()
        return {self.holder.session: since_ms / 1000} if self.holder else {}

    def __concoord_migrate__(self) -> None:
        """Convert a schedule that an earlier release has stored."""
        _migrations.migrate_schedule(self, Schedule(), Span)

    def __concoord_cancelled__(self, command: Command) -> None:
        """Forget a waiter that has stopped waiting."""
        self._remove(command)
        self._dispatch()

    def __concoord_lost__(self, session: int) -> None:
        """Serve the objects of release 2.0, which have not called `call_when_lost`."""
        self._lost(session)

    __concoord_lost__.replaced_by = "_watch_sessions"  # type: ignore[attr-defined]

    def _watch_sessions(self) -> None:
        """Let the end of a session call `_lost` if the state refers to it, and only then."""
        requests = [*self.waiters.values(), *([self.holder] if self.holder else [])]
        sessions = {each.session for each in requests}.union(self.early_cancellations.values())
        for session in self.lost_calls.keys() - sessions:
            concoord.cancel_later(self.lost_calls.pop(session))
        for session in sorted(sessions - self.lost_calls.keys()):
            if (number := _migrations.call_when_lost(session)) is not None:
                self.lost_calls[session] = number

    def _lost(self, session: int) -> None:
        """Forget the waiters of a session, and repeat its due time."""
        for command in [each for each in self.waiters if each.client.session == session]:
            self._remove(command)
        self.early_cancellations = {
            id_: owner for id_, owner in self.early_cancellations.items() if owner != session
        }
        if self.holder and self.holder.session == session:
            # A client that died while it waited has not run the job.
            self._end_attempt(has_failed=self.has_begun)
        self._dispatch()

    def _exceed_limit(self) -> None:
        self._end_attempt(has_failed=True)
        self._dispatch()

    def _end_attempt(self, *, has_failed: bool) -> None:
        if self.limit_timer is not None:
            concoord.cancel_later(self.limit_timer)
        self.holder, self.has_begun, self.limit_timer = None, False, None
        self.failures += has_failed

    def _note_first_task(self) -> None:
        if self.task is not None and self.first_task_ms is None:
            self.first_task_ms = _now_ms()

    def _is_past(self, due_ms: int) -> bool:
        """Return whether a time is one that earlier rules cover."""
        covered_ms = max([self.last_assigned_ms, *(it.until_ms for it in self.backlog[-1:])])
        return due_ms <= min(covered_ms, _now_ms())

    def _end_rule(self, until_ms: int) -> None:
        """Move the due times of the rule that have come to the backlog."""
        first_ms = self.new_rule_due_ms if self.backlog else self.due_ms
        if self.rule is not None and not self.is_paused and first_ms and first_ms <= until_ms:
            self.backlog.append(Span(self.rule, self.timetable, first_ms, until_ms))
            del self.backlog[1 : 1 - BACKLOG_MAX]

    def _begin_rule(self, first_due_ms: int) -> None:
        if self.backlog:
            self.new_rule_due_ms = first_due_ms
        else:
            self.due_ms = first_due_ms
        self._dispatch()

    def _current_span(self) -> Span:
        """Return the span of `due_ms`. The present rule decides what happens to missed times."""
        rule = self.rule or {}
        if not self.backlog:
            return Span(rule, self.timetable, self.due_ms, TIME_MAX_MS)
        span = self.backlog[0]
        return dataclasses.replace(span, rule={**span.rule, "catch_up": rule.get("catch_up", True)})

    def _advance(self, next_due_ms: int) -> None:
        """Replace the due time by the next one of its rule, or by the first one of a later rule."""
        if self.backlog and next_due_ms > self.backlog[0].until_ms:
            del self.backlog[0]
            if self.backlog:
                next_due_ms = self.backlog[0].first_ms
            else:
                next_due_ms, self.new_rule_due_ms = self.new_rule_due_ms or next_due_ms, None
        self.due_ms = next_due_ms
        self.attempts = self.failures = 0

    def _dispatch(self) -> None:
        """Assign the due time or start its job, if it has come. Otherwise set a timer."""
        self._watch_sessions()
        self._remove_if_unused()
        if self.timer is not None:
            concoord.cancel_later(self.timer)
            self.timer = None
        if self.task is not None and self._remaining_ms() == 0:
            self._try_to_start_job()
        remaining_ms = self._remaining_ms()
        if remaining_ms is None or (self.task is None and not self.waiters):
            return
        if self.task is None and remaining_ms == 0:
            first = next(iter(self.waiters))
            concoord.wake(first, self._assign(self._remove(first)))
            return
        if self.task is not None and remaining_ms >= DELAY_MIN_MS:
            self.timer = concoord.call_at((_now_ms() + remaining_ms) / 1000, "_dispatch")
            return
        # All schedules check at the same times, so that one log entry serves many of them.
        check_ms = CHECK_INTERVAL_MS - round(concoord.log_time() * 1000) % CHECK_INTERVAL_MS
        delay_ms = max(DELAY_MIN_MS, min(remaining_ms, check_ms))
        self.timer = concoord.call_later(delay_ms / 1000, "_dispatch")

    def _try_to_start_job(self) -> None:
        try:
            self._start_job()
        except Exception as error:  # such as a cluster that has no `Jobs`
            self.error = f"{type(error).__name__}: {error}"[:1000]
            delay_ms = min(CHECK_INTERVAL_MS << min(self.failures, 10), RETRY_MS_MAX)
            self.retry_at_ms, self.failures = _now_ms() + delay_ms, self.failures + 1

    @concoord.atomic
    def _check_planner(self, queue: str) -> None:
        _queue(queue).check_planner()

    @concoord.atomic
    def _start_job(self) -> None:
        """Start the job of the due time, and continue with the next one."""
        span, due_ms, name = self._current_span(), self.due_ms, concoord.object_name()
        timetable, options = span.timetable or {}, dict(self.task or {})
        queue = _queue(options.pop("queue"))
        if len(self.started_ms) == READY_JOBS_MAX:
            oldest = queue.show(job_id(name, self.started_ms.pop(0)))
            # A single job that no worker takes is no pile.
            newest = queue.show(job_id(name, self.started_ms[-1]))
            if oldest and newest and oldest["state"] == newest["state"] == "ready":
                message = f"the jobs of this rule pile up: {oldest['id']} still waits for a worker"
                raise RuntimeError(message)
        if span.rule["catch_up"] == "latest":
            due_ms = _timetable.latest(timetable, due_ms, min(_now_ms(), span.until_ms))
        # After a restore, this due time may come again. Its job then has the same step keys.
        job = job_id(name, due_ms)
        work = hashlib.sha256(repr((options["task"], options["encoded"])).encode()).hexdigest()
        origin = f"schedule {self.first_task_ms} {job} {work}"
        queue.start(**options, kwargs={"origin": origin}, id=job)
        self.started_ms.append(due_ms)
        self.last_assigned_ms, self.error = due_ms, None
        self._advance(_timetable.after(timetable, due_ms if span.rule["catch_up"] else _now_ms()))

    def _remaining_ms(self) -> int | None:
        """Return the time until the run is due; None without a rule, or while held or paused."""
        if self.rule is None or self.holder or self.is_paused:
            return None
        return max(0, max(self.due_ms, self.retry_at_ms) - _now_ms())

    def _remove_if_unused(self) -> None:
        """Keep a late call from bringing back a schedule that was removed."""
        if self.rule is None and not self.waiters and not self.early_cancellations:
            # A restored backup of release 2.0 begins at cluster version 1, which can't do this.
            with contextlib.suppress(RuntimeError):
                concoord.remove_self()

    def _refusal(self) -> bool | None:
        self._remove_if_unused()
        return None if self.rule is None else False

    def _assign(self, request: Request) -> dict[str, Any]:
        self.holder, self.last_assigned_ms = request, self.due_ms
        self.attempts += 1
        self._watch_sessions()
        # Tokens start from the time, so they also grow if the object is removed and created again.
        self.token = max(self.token + 1, (_now_ms() + _rewound_ms()) * 1000)
        span = self._current_span()
        return {
            "rule": span.rule,
            "until_ms": span.until_ms,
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


def _queue(name: str) -> Any:
    # Only a cluster that hosts this class needs to store its source.
    from concoord.object.jobs import Jobs

    return concoord.get(Jobs, name)


def no_runs_error(name: str) -> RuntimeError:
    """Return the error of `take` for a rule with a task.

    Clients compare this text, so it must not change.
    """
    return RuntimeError(f"the schedule {name!r} starts jobs, so it has no runs to take")


def job_id(name: str, due_ms: int) -> str:
    """Return the id of the job that a schedule starts, as in `report@2027-01-31T03:00:00Z`."""
    due = datetime.datetime.fromtimestamp(due_ms // 1000, datetime.UTC)
    fraction = f".{due_ms % 1000:03}" if due_ms % 1000 else ""
    return f"{name}@{due:%Y-%m-%dT%H:%M:%S}{fraction}Z"


def _rewound_ms() -> int:
    """Return how far `concoord clock reset` has set the time back, but not the monotonic clock."""
    return max(0, time.monotonic_ns() // 1_000_000 - _now_ms())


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
