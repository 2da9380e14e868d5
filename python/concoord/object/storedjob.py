"""One job of a queue: its arguments, steps, attempts and result.

    start ─▶ ready ─▶ running ─▶ done, dead, cancelled
               ▲         │
               └─────────┴─ sleeping (delay, sleep, backoff), waiting (for a signal or for jobs)

Clients call only the queue. A method that changes the state returns a `Move`, by which the queue
updates its lines in the same step. Timers pass theirs to the queue.

A running job belongs to the worker that has its token. It loses the job when its session ends, or
at the time limit. Values of users are bytes of `concoord.encode`.
"""

from __future__ import annotations

import random
import time
from typing import Any

import concoord
from concoord._host.runtime import starters
from concoord.exception import NoSuchJobError, RefusedError, TooLargeError
from concoord.object import _migrations
from concoord.object._jobsteps import Steps, preview
from concoord.object._jobterms import (
    ANY_SIGNAL,
    APART,
    CANCELLED,
    CHILDREN,
    COUNT_MAX,
    DEAD,
    DONE,
    ERROR_CHARS_MAX,
    FAILED,
    FINISHED,
    LOST,
    MISSED,
    PAUSE,
    READY,
    RETRY,
    RUNNING,
    SIGNAL,
    SLEEP,
    SLEEPING,
    STATES,
    STEP,
    SUSPECT,
    TIMED_OUT,
    TRACEBACK_CHARS_MAX,
    TRUSTED,
    WAITING,
    WARNINGS_MAX,
    Move,
    Outcome,
    Step,
    StepKey,
    Wait,
    check_name,
    check_number,
    check_policy,
    time_limit,
    too_large,
)

# The stored source of users may import these names from here.
__all__ = [
    "FINISHED",
    "STATES",
    "StoredJob",
    "check_name",
    "check_number",
    "check_policy",
    "too_large",
]

REPLIES_BYTES_MAX = 4 << 20
"""Replicas store the replies of `wait`. If a result would take more in all, clients read it."""

READ_SECONDS = 60
"""Such a job is kept for at least this time."""

NEEDED_SECONDS = 3600
"""While another job waits for the result of an expired job, that job checks again at this rate."""

ERASED_NEEDED_SECONDS = 60
"""Replaces `NEEDED_SECONDS` if the starter of the job was erased, so that its data goes soon."""

REFUSALS_MAX = 30
"""A job dies if no worker fits it for about an hour."""

DECLINED_SECONDS, DECLINED_SECONDS_MAX = 0.25, 300
"""The time before a declined job is offered again. It grows by half each time."""

ATTEMPTS_KEPT = 50


class StoredJob:
    """A job of a queue. Only `Jobs` uses it."""

    # This leaves out a job that has not been started.
    by_state = concoord.Index("queue_name", "state", "order", keep_none=False)
    # The erasure of a starter finds its jobs in this index, and calls their method `_erase`.
    by_starter = concoord.Index("starter")

    starter: str | None = None
    """Identifies the object whose method has started the job, until that object is erased."""
    clean_up: tuple[str, str, str] | None = None
    """The method of that object that `on_failure` has named, until the job has called it."""
    is_erased = False
    """Whether that object was erased, so that the job is erased when it ends."""
    origin: str | None = None
    """What has started the job, if that would start it again after a restore."""
    culprits: tuple[StepKey, ...] = ()
    """The stored failures that the task has raised in its last failed attempt."""

    def __init__(self) -> None:
        """Create a job that has not been started."""
        self.state: str | None = None
        self.queue: Any = None
        """The queue, as `concoord.get` has returned it."""
        self.queue_name = self.id = self.task = ""
        self.order: tuple[Any, ...] = ()
        self.lane = TRUSTED, False
        self.number = self.priority = 0
        """The jobs of a queue are numbered in the order of their start."""
        self.key: str | None = None
        self.per_key: float = 1
        self.trace: str | None = None
        self.steps = Steps()
        self.policy: dict[str, Any] = {}
        """The options of the task, as the latest worker has them."""
        self.attempt = self.first_attempt = 1
        """`max_attempts` counts from `first_attempt`, which `retry` sets."""
        self.attempts: list[dict[str, Any]] = []
        """One for each stay on a worker. After a sleep, several have the same number."""
        self.losses = self.refusals = 0
        """How many workers in a row have died with the job, or have declined it."""
        self.objection: str | None = None
        """Why the last worker has declined it."""
        self.warnings: tuple[str, ...] = ()
        self.awaited: tuple[str, ...] = ()
        """The first of these waits that ends makes the job ready."""
        self.parents: tuple[tuple[str, str], ...] = ()
        """The objects of the jobs that want the result, each with the name of its wait."""
        self.created = self.changed = 0.0
        self.due: float | None = None
        self.timers: list[int] = []
        """The calls of `call_later` and `call_when_lost` that belong to the present state."""
        self.waiters: dict[Any, int] = {}
        """The calls of `Jobs.wait`, each with its timer."""

    def __concoord_migrate__(self) -> None:
        """Convert a job that an earlier release has stored."""
        _migrations.migrate_job(self)

    @concoord.internal
    def start(self, queue: Any, number: int, delay: float, fields: dict[str, Any]) -> Move | None:
        """Start the job with these attributes, unless it was started before."""
        if self.state is not None:
            if self.task != fields["task"]:
                message = f"the job {self.id!r} exists already, with the task {self.task!r}"
                raise ValueError(message)
            wanted, own = fields.get("clean_up"), self.clean_up and starters.present(self.clean_up)
            if wanted and wanted != own and self.state != DONE:
                raise ValueError(
                    f"the job {self.id!r} exists already, is {self.state}, and won't call this "
                    "on_failure: start a job with another id"
                )
            return None
        self.steps.put("arguments", fields.pop("arguments"))
        vars(self).update(fields, queue=queue, number=number, created=time.time())
        return self._ready_after(delay)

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
        outcomes = list(self.steps.all())
        move = self._enter(RUNNING, time_limit(policy["time_limit"], outcomes), "_time_out")
        self.timers.append(concoord.call_when_lost(concoord.caller().session, "_lose"))
        return move, {
            "id": self.id,
            "task": self.task,
            "per_key": None if self.key is None else self._per_key(),
            "token": token,
            "attempt": self.attempt,
            "cut_off": self._count_cut_off(),
            "identity": self._identity(),
            "arguments": self.steps.value("arguments"),
            "outcomes": list(map(tuple, outcomes)),
            "waits": list(self.steps.waits),
            "size": self.steps.size,
            "trace": self.trace,
        }

    @concoord.internal
    @concoord.readonly
    def is_held(self, token: int) -> bool:
        """Return whether the job is running with this token."""
        return self.state == RUNNING and self.attempts[-1]["token"] == token

    @concoord.internal
    def store(self, token: int, *fields: Any) -> bool:
        """Store a `Step`, whose fields need no copy as arguments. Return `is_held(token)`."""
        if self.state is None:
            concoord.remove_self()
        if is_held := self.is_held(token):
            step = Step(*fields).checked()
            if step.kind == RETRY:
                # Its result is a traceback, which would soon fill the job.
                self._note_error(step.note or "", (step.result or b"").decode())
                step = step._replace(result=b"")
            self.steps.add(step, self.attempt)
        return is_held

    @concoord.internal
    def warn(self, warnings: list[str]) -> None:
        """Add these texts, each once."""
        texts = (str(it)[:ERROR_CHARS_MAX] for it in warnings)
        self.warnings = tuple(dict.fromkeys((*self.warnings, *texts)))[:WARNINGS_MAX]

    @concoord.internal
    def poll(self, waits: list[Any], number: int, may_suspend: bool) -> tuple[Move | None, Any]:
        """Do `Jobs.poll`. Return the move of a suspended job, and the outcome of the first wait."""
        steps, asked = self.steps, [Wait(*it).checked() for it in waits]
        own, pending = asked[0].name, [it for it in asked if it.name not in steps.outcomes]
        for wait in pending:
            steps.begin_wait(wait)
        names = [it.name for it in pending]
        first = steps.first_to_end(names)
        if first and first[0] == own:
            if asked[0].kind == PAUSE:
                return None, tuple(Step(own, PAUSE, None, number))
            steps.end_wait(*first, number, self.attempt)
        if first or pending != asked or not may_suspend:
            outcome = steps.get(own)
            return None, outcome and tuple(outcome)
        self._end_stay("suspended")
        move = self._enter(SLEEPING if all(it.kind in (SLEEP, PAUSE) for it in asked) else WAITING)
        self.awaited = tuple(names)
        self.due = min(filter(None, (steps.waits[it]["due"] for it in names)), default=None)
        return move, None

    @concoord.internal
    def add_parent(self, parent: str, wait: str) -> Outcome:
        """Tell that object when this job ends, and keep the result for it. Return the outcome."""
        if (parent, wait) not in self.parents:
            if len(self.parents) < COUNT_MAX:
                self.parents += ((parent, wait),)
            elif self.state not in FINISHED:
                raise TooLargeError(f"{COUNT_MAX} jobs wait for the job {self.id!r} already")
        return self.outcome()

    @concoord.internal
    def add_children(self, wait: str, ids: list[str]) -> None:
        """Let a wait last until these jobs have ended."""
        self.steps.values.update(((CHILDREN, wait, it), b"") for it in ids)

    @concoord.internal
    def child_ended(self, wait: str, child: str) -> Move | None:
        """Continue if that job was the last one."""
        self.steps.values.pop((CHILDREN, wait, child), None)
        return self._resume()

    @concoord.internal
    @concoord.readonly
    def needs_children(self, wait: str) -> bool:
        """Return whether the job may still ask for the results of this wait."""
        return self.state not in (None, *FINISHED) and wait not in self.steps.outcomes

    @concoord.internal
    def finish(self, result: bytes, keep: float) -> Move:
        """Store the result, and delete the job after `keep` seconds."""
        self.steps.put("result", result)
        self._end_stay(DONE)
        return self._enter(DONE, max(keep, READ_SECONDS) if self._is_large() else keep, "_expire")

    @concoord.internal
    def fail(
        self,
        outcome: str,
        error: str,
        traceback: str | None,
        is_fatal: bool,
        retried: Any = (),
        culprits: Any = (),
    ) -> Move:
        """Use up an attempt. `Jobs.fail` describes the parameters."""
        self.steps.forget_failures([(name, nth) for name, nth in retried])
        self.culprits = tuple((name, nth) for name, nth in culprits)
        if outcome == FAILED and (advice := self._advice(only_culprits=bool(is_fatal or culprits))):
            error = f"{error[: max(100, ERROR_CHARS_MAX - len(advice) - 3)]} ({advice})"
        self._end_stay(outcome)
        self._note_error(error, traceback)
        used = self.attempt - self.first_attempt + 1
        if is_fatal or used >= self.policy["max_attempts"]:
            return self._enter(DEAD)
        self.attempt += 1
        longest = min(self.policy["backoff"] * 2 ** min(used - 1, 64), self.policy["max_backoff"])
        return self._ready_after(0 if outcome == LOST else _jitter(longest))

    @concoord.internal
    def decline(self, objection: str) -> Move:
        """Leave a running job to other workers. For about an hour, this uses up no attempt."""
        if self.refusals >= REFUSALS_MAX:
            move = self.fail(FAILED, f"TypeError: {objection}", None, False)
            self.refusals = REFUSALS_MAX
            return move
        if self.refusals and self.attempts[-2]["outcome"] == "declined":
            del self.attempts[-2]
        self._end_stay("declined")
        longest = min(DECLINED_SECONDS * 1.5**self.refusals, DECLINED_SECONDS_MAX)
        self.refusals, self.objection = self.refusals + 1, objection[:ERROR_CHARS_MAX]
        return self._ready_after(_jitter(longest))

    @concoord.internal
    def hand_back(self) -> Move:
        """Make a running job ready again. This uses up no attempt."""
        self._end_stay("handed_back")
        return self._enter(READY)

    @concoord.internal
    def signal(self, name: str, value: bytes) -> Move | bool:
        """Store a signal. Return whether it counts, or the move if the job has waited for it."""
        if self.state in (DONE, CANCELLED) or not self.steps.add_signal(name, value):
            return False
        return self._resume() or True

    @concoord.internal
    def cancel(self, keep: float) -> Move | None:
        """End the job, unless it has finished. Delete it after `keep` seconds."""
        if self.state in FINISHED:
            return None
        if self.state == RUNNING:
            self._end_stay(CANCELLED)
        return self._enter(CANCELLED, keep, "_expire")

    @concoord.internal
    def retry(self) -> Move | None:
        """Give a dead or cancelled job all its attempts again.

        A failed step runs again, unless another step has begun since its failure.
        """
        if self.state not in (DEAD, CANCELLED):
            return None
        if self.state == DEAD and (advice := self._advice(only_culprits=True)):
            raise RefusedError(f"the job {self.id!r} would die again: {advice}")
        steps = self.steps
        steps.forget_failures([it.key for it in steps.failed() if not steps.is_followed(it)])
        # If the task has caught a time-out, its later steps may have had effects.
        if self.state == DEAD and (self._last_error() or "").startswith(MISSED):
            for last in [it for it in self.steps.all() if not it.is_given_up][-1:]:
                if last.kind in (SIGNAL, ANY_SIGNAL) and last.result is None:
                    self.steps.discard(last.key)
        self.attempt = self.first_attempt = self.attempt + (self.state == DEAD)
        self.refusals = 0
        return self._enter(READY)

    @concoord.internal
    def retry_failed_steps(self) -> Move | None:
        """Do `retry`, and forget the failures of the steps that have no result."""
        if self.state in (DEAD, CANCELLED):
            self.steps.forget_failures([it.key for it in self.steps.failed()])
        return self.retry()

    @concoord.internal
    def delete(self) -> Move | None:
        """Remove the job if it has finished."""
        if self.state not in FINISHED:
            return None
        self._remove()
        return self.place(), None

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
        result = self.steps.value("result") if self.state == DONE else None
        return self.state, result, self._last_error()

    @concoord.internal
    @concoord.readonly
    def place(self) -> tuple[Any, ...] | None:
        """Return the fields of its `Place`."""
        if self.state is None:
            return None
        return self.state, self.order, self.task, self.id, self.key, self.per_key, self.lane

    @concoord.internal
    @concoord.readonly
    def contents(self) -> dict[str, Any]:
        """Return the encoded values that a later run will read."""
        steps = self.steps
        values = [it.result for it in steps.all() if it.kind in (STEP, CHILDREN)]
        values += [steps.values[SIGNAL, it] for it in steps.signals]
        found = {"id": self.id, "task": self.task, "size": steps.size}
        return {**found, "arguments": steps.value("arguments"), "values": values}

    @concoord.internal
    @concoord.readonly
    def summary(self) -> dict[str, Any]:
        """Return what a list of jobs shows."""
        names = "id", "task", "state", "priority", "key", "attempt", "created", "changed", "due"
        worker = self.attempts[-1]["worker"] if self.attempts else None
        found = {name: getattr(self, name) for name in names}
        error = None if self.state == DONE else self._last_error()
        if objection := self._present_objection():
            error = f"declined: {objection}"
        return {**found, "worker": worker, "error": error}

    @concoord.internal
    @concoord.readonly
    def details(self) -> dict[str, Any]:
        """Return the summary, the steps and the attempts. Values of users are short texts."""
        objection = self._present_objection()
        return {
            **self.summary(),
            "per_key": self._per_key(),
            "arguments": preview(self.steps.value("arguments"), _call_text),
            "result": preview(self.steps.value("result")),
            "signals": self.steps.signals,
            "steps": self.steps.describe(self.attempt),
            "attempts": self.attempts,
            "warnings": list(self.warnings),
            "waits_for": objection and f"a worker whose code fits: {objection}",
        }

    @concoord.atomic
    def __concoord_removing__(self) -> None:
        """Leave the queue, in any state."""
        if self.state is not None:
            error = NoSuchJobError(f"the job {self.id!r} was removed")
            self.queue.end_waits(list(self.waiters), error)
            self._tell_parents()
            self._report((self.place(), None))
            if self.state not in FINISHED:
                self._clean_up()
            if self.is_erased:
                starters.erase_self()

    @concoord.atomic
    def _wake(self) -> None:
        self._report(self._enter(READY))

    @concoord.atomic
    def _pass(self, wait: str) -> None:
        self.steps.pass_time(wait)
        self._report(self._resume())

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
        if any(parent.needs_children(wait) for parent, wait in self._parents()):
            seconds = ERASED_NEEDED_SECONDS if self.is_erased else NEEDED_SECONDS
            self._set_timer(seconds, "_expire")
            return
        self._remove()
        self._report((self.place(), None))

    @concoord.atomic
    def _erase(self) -> None:
        """Erase the job as soon as it has finished, and no other job needs its result."""
        self.starter = self.clean_up = None
        self.is_erased = True
        if self.state in FINISHED:
            self._expire()

    @concoord.atomic
    def _end_wait(self, command: Any) -> None:
        del self.waiters[command]
        self.queue.end_waits([command], self.outcome())

    def _remove(self) -> None:
        (starters.erase_self if self.is_erased else concoord.remove_self)()

    def _clean_up(self) -> None:
        """Let the starter call its `on_failure`, unless it has done so before a retry."""
        fields, self.clean_up = self.clean_up, None
        if fields and (reason := self.queue.clean_up(fields, self.id)):
            self.warn([f"on_failure is tried again every minute: {reason}"])

    def _report(self, move: Move | None, outcome: str | None = None) -> None:
        if move is not None:
            self.queue.moved(move, outcome)

    def _parents(self) -> list[tuple[StoredJob, str]]:
        parents = [(concoord.get(StoredJob, name), wait) for name, wait in self.parents]
        return [it for it in parents if concoord.exists(it[0])]

    def _tell_parents(self) -> None:
        for parent, wait in self._parents():
            self._report(parent.child_ended(wait, self.id))

    def _resume(self) -> Move | None:
        """Make a suspended job ready, if one of its waits can end."""
        first = self.steps.first_to_end(list(self.awaited))
        if first is None:
            return None
        self.steps.end_wait(*first, self.steps.next_number, self.attempt)
        return self._enter(READY)

    def _ready_after(self, seconds: float) -> Move:
        if not seconds:
            return self._enter(READY)
        move = self._enter(SLEEPING)
        self.due = self.changed + seconds
        self.timers = [concoord.call_at(self.due, "_wake")]
        return move

    def _enter(self, state: str, seconds: float | None = None, timer: str = "") -> Move:
        """Change the state. After `seconds` in it, call the method `timer`."""
        before = self.place()
        if state in FINISHED and self.is_erased:
            seconds, timer = 0, "_expire"
        self.state, self.changed = state, time.time()
        self._set_timer(seconds, timer)
        self.order, self.awaited = self._order(), ()
        if state == READY:
            self.lane = self._trust(), False
        if state in FINISHED:
            self.steps.drop_waits()
            self._tell_parents()
        if state in (DEAD, CANCELLED):
            self._clean_up()
        if state in FINISHED and self.waiters:
            outcome = (state, None, None) if self._is_large() else self.outcome()
            self.queue.end_waits(list(self.waiters), outcome)
            while self.waiters:
                concoord.cancel_later(self.waiters.popitem()[1])
        return before, self.place()

    def _set_timer(self, seconds: float | None, method: str) -> None:
        """Replace the timers of the present state."""
        for number in self.timers:
            concoord.cancel_later(number)
        self.due = None if seconds is None else time.time() + seconds
        self.timers = [] if seconds is None else [concoord.call_later(seconds, method)]

    def _identity(self) -> str:
        if self.origin is not None:
            return f"{self.queue_name}\0{self.origin}"
        # An id may be used again after its job was deleted.
        return f"{concoord.object_name()} {self.created} {self.number}"

    def _per_key(self) -> int:
        """Only a job with the limit of its task has that in its policy."""
        return int(self.policy.get("per_key", self.per_key))

    def _order(self) -> tuple[Any, ...]:
        if self.state == READY:
            return self.task, -self.priority, self.number
        if self.state == RUNNING:
            return self.attempts[-1]["worker"], self.attempts[-1]["token"]
        return (-round(self.changed * 1000),)

    def _trust(self) -> str:
        if not self.losses:
            return TRUSTED
        is_last = self.attempt - self.first_attempt + 1 >= self.policy["max_attempts"]
        return APART if is_last or self.losses > 1 else SUSPECT

    def _is_large(self) -> bool:
        result = self.steps.value("result") if self.waiters else None
        return len(result or b"") * len(self.waiters) > REPLIES_BYTES_MAX

    def _count_cut_off(self) -> int:
        """Count the attempts since the last outcome that ended without a word from their worker."""
        if self.attempt == self.first_attempt:
            return 0
        first = max(self.first_attempt, self.steps.last_attempt())
        stays = (it for it in self.attempts if it["attempt"] >= first)
        return sum(it["outcome"] in (LOST, TIMED_OUT) for it in stays)

    def _advice(self, *, only_culprits: bool) -> str | None:
        """Name a failure that `retry` would keep, and say how to run its step again."""
        for failure in filter(self.steps.is_followed, self.steps.failed()):
            if not only_culprits or failure.key in self.culprits:
                later = repr(self.steps.followed[1]) if failure.tries else "another step"
                return (
                    f"the failure of {failure.name!r} is final, since {later} has begun after it. "
                    "To run the failed step again, retry with failed_steps=True or --failed-steps"
                )
        return None

    def _note_error(self, error: str, traceback: str | None) -> None:
        self.attempts[-1].update(
            error=error[:ERROR_CHARS_MAX], traceback=traceback and traceback[-TRACEBACK_CHARS_MAX:]
        )

    def _end_stay(self, outcome: str) -> None:
        if outcome not in ("handed_back", "declined"):
            self.losses = self.losses + 1 if outcome == LOST else 0
            self.refusals, self.objection = 0, None
        self.attempts[-1].update(ended=time.time(), outcome=outcome)

    def _present_objection(self) -> str | None:
        return None if self.state in (RUNNING, *FINISHED) else self.objection

    def _last_error(self) -> str | None:
        return next((it["error"] for it in reversed(self.attempts) if it["error"]), None)


def _jitter(longest: float) -> float:
    return longest * random.uniform(0.5, 1)  # noqa: S311 - no secret


def _call_text(arguments: tuple[Any, dict[str, Any]]) -> str:
    args, kwargs = arguments
    return ", ".join([*map(repr, args), *(f"{name}={it!r}" for name, it in kwargs.items())])
