"""One job of a queue: its arguments, steps, attempts and result.

    start ─▶ ready ─▶ running ─▶ done, dead, cancelled
               ▲         │
               └─────────┴─ sleeping (delay, sleep, backoff), waiting (for a signal)

Clients call only the queue. A method that changes the state returns a `Move`, by which the queue
updates its index in the same step. Timers pass theirs to the queue.

A running job belongs to the worker that has its token. It loses the job when its session ends, or
at the time limit. Values of users are bytes of `concoord.encode`. Steps and attempts are plain
dicts, which a later version can migrate without the classes of this one.
"""

from __future__ import annotations

import random
import re
import time
from typing import TYPE_CHECKING, Any

import concoord
from concoord.exception import NoSuchJobError, TooLargeError

if TYPE_CHECKING:
    from collections.abc import Callable

NOT_IN_NAMES = r"[\0-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]"
"""Control characters, line breaks and surrogates. Tabs and line breaks would split the index."""

Place = tuple[str, str, str, str, str | None, int]
"""Where the index has a job: state, order within that state, task, id, key, limit for the key."""

Move = tuple[Place | None, Place | None]
"""The places of a job before and after a change."""

Outcome = tuple[str | None, bytes | None, str | None]
"""The state of a job, its result, and its last error."""

READY, RUNNING, SLEEPING, WAITING = "ready", "running", "sleeping", "waiting"
DONE, DEAD, CANCELLED = FINISHED = "done", "dead", "cancelled"
STATES = (READY, RUNNING, SLEEPING, WAITING, *FINISHED)

FAILED, LOST, TIMED_OUT = "failed", "lost", "timed_out"
"""The outcomes that use up an attempt."""

MISSED = "TimeoutError: the signal "
"""The start of the error of an attempt that has not caught the time-out of `wait_for`."""

NAME_BYTES_MAX = 255
JOB_BYTES_MAX = 3 << 20
"""Limit for all values of a job together. A worker gets them in one reply."""

REPLIES_BYTES_MAX = 4 << 20
"""Replicas store the replies of `wait`. If a result would take more in all, clients read it."""

READ_SECONDS = 60
"""Such a job is kept for at least this time."""

STEP_BYTES = 100
"""What a step or a signal counts beside its name and its value."""

STEPS_MAX = 1000
"""Each step pickles the job, so the cost of all steps grows with the square of their number."""

ATTEMPTS_KEPT = 50
ERROR_CHARS_MAX, TRACEBACK_CHARS_MAX = 500, 4000
PREVIEW_CHARS_MAX, PREVIEW_BYTES_MAX = 500, 64 << 10
SECONDS_MAX = 1e10
PRIORITY_MAX = 1_000_000


class StoredJob:
    """A job of a queue. Only `Jobs` uses it."""

    def __init__(self) -> None:
        """Create a job that has not been started."""
        self.state: str | None = None
        self.queue: Any = None
        """The queue, as `concoord.get` has returned it."""
        self.id = self.task = self.order = ""
        self.number = self.priority = 0
        """The jobs of a queue are numbered in the order of their start."""
        self.key: str | None = None
        self.per_key = 1
        self.arguments = b""
        self.result: bytes | None = None
        self.steps: dict[str, dict[str, Any]] = {}
        self.signals: dict[str, bytes] = {}
        self.size = 0
        self.policy: dict[str, Any] = {}
        """The options of the task, as the latest worker has them."""
        self.attempt = self.first_attempt = 1
        """`max_attempts` counts from `first_attempt`, which `retry` sets."""
        self.attempts: list[dict[str, Any]] = []
        """One for each stay on a worker. After a sleep, several have the same number."""
        self.awaited: str | None = None
        """The step that the job sleeps or waits in."""
        self.created = self.changed = 0.0
        self.due: float | None = None
        self.timers: list[int] = []
        """The calls of `call_later` and `call_when_lost` that belong to the present state."""
        self.waiters: dict[Any, int] = {}
        """The calls of `Jobs.wait`, each with its timer."""

    @concoord.internal
    def start(self, queue: Any, number: int, delay: float, fields: dict[str, Any]) -> Move | None:
        """Start the job with these attributes, unless it was started before."""
        if self.state is not None:
            if self.task != fields["task"]:
                message = f"the job {self.id!r} exists already, with the task {self.task!r}"
                raise ValueError(message)
            return None
        vars(self).update(fields, queue=queue, number=number, created=time.time())
        self._grow("the arguments", len(self.arguments))
        return self._enter(SLEEPING, delay, "_wake") if delay else self._enter(READY)

    @concoord.internal
    def begin(self, worker: str, policy: dict[str, Any]) -> tuple[Move, dict[str, Any]] | None:
        """Give a ready job to the caller. Return also what its worker needs."""
        if self.state != READY:
            # The object was removed, and its hook has failed.
            if self.state is None:
                concoord.remove_self()
            return None
        token, self.policy = concoord.fencing_token(), policy
        stay = {"attempt": self.attempt, "worker": worker, "token": token, "started": time.time()}
        stay.update(ended=None, outcome=None, error=None, traceback=None)
        self.attempts = [*self.attempts[1 - ATTEMPTS_KEPT :], stay]
        move = self._enter(RUNNING, policy["time_limit"], "_time_out")
        self.timers.append(concoord.call_when_lost(concoord.caller().session, "_lose"))
        return move, {
            "id": self.id,
            "task": self.task,
            "per_key": None if self.key is None else self.per_key,
            "token": token,
            "attempt": self.attempt,
            # An id may be used again after its job was deleted.
            "identity": f"{concoord.object_name()} {self.created} {self.number}",
            "arguments": self.arguments,
            "steps": {name: (it["kind"], it["result"]) for name, it in self.steps.items()},
            "size": self.size,
        }

    @concoord.internal
    @concoord.readonly
    def is_held(self, token: int) -> bool:
        """Return whether the job is running with this token."""
        return self.state == RUNNING and self.attempts[-1]["token"] == token

    @concoord.internal
    def store_step(self, token: int, name: str, result: bytes, seconds: float) -> bool:
        """Store the result of a step that has taken this long, once. Return `is_held(token)`."""
        if self.state is None:
            concoord.remove_self()
        is_held = self.is_held(token)
        if is_held and name not in self.steps:
            self._add_step(name, "step", result).update(started=time.time() - seconds)
        return is_held

    @concoord.internal
    def suspend(self, name: str, kind: str, seconds: float | None) -> Move | bytes:
        """Begin to sleep or to wait. Return the value of the signal instead, if that is there."""
        if kind == "signal" and name in self.signals:
            if name not in self.steps:
                self._add_step(name, kind, self.signals[name], is_counted=True)
            return self.signals[name]
        self._add_step(name, kind, None).update(ended=None)
        self._end_stay("suspended")
        self.awaited = name
        return self._enter(WAITING if kind == "signal" else SLEEPING, seconds, "_wake")

    @concoord.internal
    def finish(self, result: bytes, keep: float) -> Move:
        """Store the result, and delete the job after `keep` seconds."""
        self._grow("the result", len(result))
        self.result = result
        self._end_stay(DONE)
        return self._enter(DONE, max(keep, READ_SECONDS) if self._is_large() else keep, "_expire")

    @concoord.internal
    def fail(self, outcome: str, error: str, traceback: str | None, is_fatal: bool) -> Move:
        """Use up an attempt."""
        self._end_stay(outcome).update(
            error=error[:ERROR_CHARS_MAX], traceback=traceback and traceback[-TRACEBACK_CHARS_MAX:]
        )
        used = self.attempt - self.first_attempt + 1
        if is_fatal or used >= self.policy["max_attempts"]:
            return self._enter(DEAD)
        self.attempt += 1
        longest = min(self.policy["backoff"] * 2 ** min(used - 1, 64), self.policy["max_backoff"])
        if outcome == LOST or not longest:
            return self._enter(READY)
        return self._enter(SLEEPING, longest * random.uniform(0.5, 1), "_wake")  # noqa: S311 - jitter

    @concoord.internal
    def hand_back(self) -> Move:
        """Make a running job ready again. This uses up no attempt."""
        self._end_stay("handed_back")
        return self._enter(READY)

    @concoord.internal
    def signal(self, name: str, value: bytes) -> Move | bool:
        """Store a signal. Return whether it counts, or the move if the job has waited for it."""
        is_awaited = self.state == WAITING and name == self.awaited
        is_late = self.state in (DONE, CANCELLED) or name in self.signals or name in self.steps
        if is_late and not is_awaited:
            return False
        if len(self.signals) >= STEPS_MAX:
            message = f"the job {self.id!r} has {STEPS_MAX} signals already"
            raise TooLargeError(message)
        self._grow(f"the signal {name!r}", STEP_BYTES + len(name.encode()) + len(value))
        self.signals[name] = value
        return self._resume(value) if is_awaited else True

    @concoord.internal
    def cancel(self, keep: float) -> Move | None:
        """End the job, unless it has finished. Delete it after `keep` seconds."""
        if self.state in FINISHED:
            return None
        if self.state == RUNNING:
            self._end_stay(CANCELLED)
        if self.awaited is not None:
            # The sleep or wait begins again if the job is retried.
            self._forget_wait(self.awaited)
            self.awaited = None
        return self._enter(CANCELLED, keep, "_expire")

    @concoord.internal
    def retry(self) -> Move | None:
        """Give a dead or cancelled job all its attempts again. It keeps its steps."""
        if self.state not in (DEAD, CANCELLED):
            return None
        # If the task has caught a time-out, its later steps may have had effects.
        if self.state == DEAD and self.steps and (self._last_error() or "").startswith(MISSED):
            name, step = next(reversed(self.steps.items()))
            if step["kind"] == "signal" and step["result"] is None:
                self._forget_wait(name)
        self.attempt = self.first_attempt = self.attempt + (self.state == DEAD)
        return self._enter(READY)

    @concoord.internal
    def delete(self) -> Move | None:
        """Remove the job if it has finished."""
        if self.state not in FINISHED:
            return None
        concoord.remove_self()
        return self._place(), None

    @concoord.internal
    def wait(self, command: Any, seconds: float) -> Outcome | None:
        """Return the outcome of a finished job. Otherwise end that call with it later."""
        if self.state in FINISHED:
            return self.outcome()
        self.waiters[command] = concoord.call_later(seconds, "_end_wait", command)
        return None

    @concoord.internal
    @concoord.readonly
    def outcome(self) -> Outcome:
        """Return the state, the result and the last error."""
        return self.state, self.result, self._last_error()

    @concoord.internal
    @concoord.readonly
    def summary(self) -> dict[str, Any]:
        """Return what a list of jobs shows."""
        names = "id", "task", "state", "priority", "key", "attempt", "created", "changed", "due"
        worker = self.attempts[-1]["worker"] if self.attempts else None
        found = {name: getattr(self, name) for name in names}
        error = None if self.state == DONE else self._last_error()
        return {**found, "worker": worker, "error": error}

    @concoord.internal
    @concoord.readonly
    def details(self) -> dict[str, Any]:
        """Return the summary, the steps and the attempts. Values of users are short texts."""
        steps = self.steps.items()
        return {
            **self.summary(),
            "per_key": self.per_key,
            "arguments": _preview(self.arguments, _call_text),
            "result": _preview(self.result),
            "signals": list(self.signals),
            "steps": [{"name": name, **it, "result": _preview(it["result"])} for name, it in steps],
            "attempts": self.attempts,
        }

    @concoord.atomic
    def __concoord_removing__(self) -> None:
        """Leave the queue, in any state."""
        if self.state is not None:
            error = NoSuchJobError(f"the job {self.id!r} was removed")
            self.queue.end_waits(list(self.waiters), error)
            self._report((self._place(), None))

    @concoord.atomic
    def _wake(self) -> None:
        self._report(self._resume(None))

    @concoord.atomic
    def _lose(self) -> None:
        error = "the worker has died, or has lost its session"
        self._report(self.fail(LOST, error, None, is_fatal=False), LOST)

    @concoord.atomic
    def _time_out(self) -> None:
        error = f"the time limit of {self.policy['time_limit']:g} s has passed"
        self._report(self.fail(TIMED_OUT, error, None, is_fatal=False), TIMED_OUT)

    @concoord.atomic
    def _expire(self) -> None:
        concoord.remove_self()
        self._report((self._place(), None))

    @concoord.atomic
    def _end_wait(self, command: Any) -> None:
        del self.waiters[command]
        self.queue.end_waits([command], self.outcome())

    def _report(self, move: Move, outcome: str | None = None) -> None:
        self.queue.moved(move, outcome)

    def _resume(self, signal: bytes | None) -> Move:
        if self.awaited is not None:
            self.steps[self.awaited].update(ended=time.time(), result=signal)
            self.awaited = None
        return self._enter(READY)

    def _enter(self, state: str, seconds: float | None = None, timer: str = "") -> Move:
        """Change the state. After `seconds` in it, call the method `timer`."""
        before = self._place()
        for number in self.timers:
            concoord.cancel_later(number)
        self.state, self.changed = state, time.time()
        self.due = None if seconds is None else self.changed + seconds
        self.timers = [] if seconds is None else [concoord.call_later(seconds, timer)]
        if state == READY:
            self.order = f"{PRIORITY_MAX - self.priority:07}{self.number:012x}"
        elif state == RUNNING:
            self.order = "{worker}\t{token}".format_map(self.attempts[-1])
        else:
            self.order = f"{(1 << 48) - round(self.changed * 1000):012x}"  # the newest first
        if state in FINISHED and self.waiters:
            outcome = (state, None, None) if self._is_large() else self.outcome()
            self.queue.end_waits(list(self.waiters), outcome)
            while self.waiters:
                concoord.cancel_later(self.waiters.popitem()[1])
        return before, self._place()

    def _is_large(self) -> bool:
        return len(self.result or b"") * len(self.waiters) > REPLIES_BYTES_MAX

    def _place(self) -> Place | None:
        if self.state is None:
            return None
        return self.state, self.order, self.task, self.id, self.key, self.per_key

    def _end_stay(self, outcome: str) -> dict[str, Any]:
        self.attempts[-1].update(ended=time.time(), outcome=outcome)
        return self.attempts[-1]

    def _last_error(self) -> str | None:
        return next((it["error"] for it in reversed(self.attempts) if it["error"]), None)

    def _add_step(
        self, name: str, kind: str, result: bytes | None, *, is_counted: bool = False
    ) -> dict[str, Any]:
        if name in self.steps:
            message = f"the job {self.id!r} has a step {name!r} already"
            raise ValueError(message)
        if len(self.steps) >= STEPS_MAX:
            message = f"a job may have at most {STEPS_MAX} steps: continue in another job"
            raise TooLargeError(message)
        size = STEP_BYTES + len(name.encode()) + (0 if is_counted else len(result or b""))
        self._grow(f"the result of the step {name!r}", size)
        now = time.time()
        step = {"kind": kind, "started": now, "ended": now, "attempt": self.attempt}
        self.steps[name] = {**step, "result": result}
        return self.steps[name]

    def _forget_wait(self, name: str) -> None:
        del self.steps[name]
        self.size -= STEP_BYTES + len(name.encode())

    def _grow(self, what: str, size: int) -> None:
        if self.size + size > JOB_BYTES_MAX:
            raise too_large(what)
        self.size += size


def too_large(what: str) -> TooLargeError:
    """Return the error for a value that does not fit into its job."""
    return TooLargeError(
        f"{what} can't be stored: the values of a job may take 3 MiB together. Store large data "
        "elsewhere, and pass its address"
    )


def check_name(what: str, text: object) -> None:
    """Raise an error unless the text can be the name of a task or a step, an id or a key."""
    if not isinstance(text, str):
        message = f"{what} must be a str, not {type(text).__name__}"
        raise TypeError(message)
    if re.search(NOT_IN_NAMES, text) or not 0 < len(text.encode()) <= NAME_BYTES_MAX:
        message = (
            f"{what} must have 1 to {NAME_BYTES_MAX} bytes of UTF-8, without control characters "
            f"and line breaks: {text!r:.300}"
        )
        raise ValueError(message)


def check_number(what: str, number: Any, least: float = 0, most: float = SECONDS_MAX) -> None:
    """Raise an error unless the number is in that range. It must be an int if `most` is one."""
    kinds = (int,) if isinstance(most, int) else (int, float)
    if type(number) not in kinds:
        message = f"{what} must be {'an int' if len(kinds) == 1 else 'a number'}: {number!r:.100}"
        raise TypeError(message)
    if not least <= number <= most:
        message = f"{what} must be between {least} and {most:,.0f}: {number!r:.100}"
        raise ValueError(message)


def check_policy(policy: dict[str, Any]) -> dict[str, Any]:
    """Return the options of a task that a job needs. Its timers must never fail because of them."""
    check_number("max_attempts", policy["max_attempts"], 1, 10**9)
    check_number("backoff", policy["backoff"])
    check_number("max_backoff", policy["max_backoff"])
    if policy["time_limit"] is not None:
        check_number("time_limit", policy["time_limit"], 0.001)
    return {it: policy[it] for it in ("max_attempts", "backoff", "max_backoff", "time_limit")}


def _preview(encoded: bytes | None, text_of: Callable[[Any], str] = repr) -> str | None:
    if encoded is None:
        return None
    try:
        text = text_of(concoord.decode(encoded)) if len(encoded) <= PREVIEW_BYTES_MAX else None
    except Exception:
        text = None
    if text is None:
        return f"<{len(encoded)} bytes>"
    return text if len(text) <= PREVIEW_CHARS_MAX else text[:PREVIEW_CHARS_MAX] + "…"


def _call_text(arguments: tuple[Any, dict[str, Any]]) -> str:
    args, kwargs = arguments
    return ", ".join([*map(repr, args), *(f"{name}={it!r}" for name, it in kwargs.items())])
