"""What a queue, its jobs and their workers agree on: states, limits, and the forms of their data.

Named tuples are stored and sent as plain ones, which a later version reads without these classes.
"""

from __future__ import annotations

import re
from typing import Any, NamedTuple

from concoord.exception import TooLargeError

READY, RUNNING, SLEEPING, WAITING = "ready", "running", "sleeping", "waiting"
DONE, DEAD, CANCELLED = FINISHED = "done", "dead", "cancelled"
STATES = (READY, RUNNING, SLEEPING, WAITING, *FINISHED)

FAILED, LOST, TIMED_OUT = "failed", "lost", "timed_out"
"""The ends of a run that use up an attempt."""

SLEEP, SIGNAL, ANY_SIGNAL, CHILDREN = "sleep", "signal", "signals", "jobs"
STEP, FAILURE, CANCELLATION = "step", "failure", "cancellation"
"""The kinds of outcomes."""

RETRY = "retry"
"""The kind of a `Step` that counts failed tries. No task sees it, and a failure replaces it."""

PAUSE = "pause"
"""The wait between two tries of a step. It has the name of that step, and leaves no outcome."""

BEGINNING = "beginning"
"""The kind of a `Step` that only says: this step begins after the failures up to this number."""

TRUSTED, SUSPECT, APART = "trusted", "suspect", "apart"
"""A job whose worker has died is suspect. After a second death, or before its last attempt, it runs
apart from all other such jobs: one of them may be the cause."""

MISSED = "TimeoutError: the signal "
"""The start of the error of an attempt that has not caught the time-out of `wait_for`."""

RACE_OVER = "the race has ended"
"""The note of a cancellation that only ends a wait. No task gets to see it."""

NOT_IN_NAMES = re.compile(r"[\0-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]")
"""Control characters, line breaks and surrogates."""

NAME_BYTES_MAX = 255
JOB_BYTES_MAX = 3 << 20
"""Limit for all values of a job together. A worker gets them in one reply."""

STEP_BYTES = 100
"""What a step or a signal counts beside its name and its value."""

STEPS_MAX = 1000
"""Each run of a task reads all steps of its job."""

COUNT_MAX = 1000
"""Limit for the jobs of one worker, for those of one key, and for a page of jobs."""

OF_TASK = 1.0
"""The `per_key` of a job that has the limit of its task. It is the only one that is no int."""

WAIT_SECONDS_MAX = 60
"""A call waits no longer. That also forgets the calls of sessions that have ended."""

SIGNALS_MAX = 100
"""One wait may be for so many signals."""

WARNINGS_MAX = 10
ERROR_CHARS_MAX, TRACEBACK_CHARS_MAX = 500, 4000
SECONDS_MAX = 1e10
PRIORITY_MAX = 1_000_000

Outcome = tuple[str | None, bytes | None, str | None]
"""The state of a job, its result, and its last error."""

Lane = tuple[str, bool]
"""Which workers may take a job: how far it is trusted.

The bool has no effect. It is part of stored keys, in which releases 2.2 to 2.4 may have set it.
"""

Move = tuple[tuple[Any, ...] | None, tuple[Any, ...] | None]
"""The `Place` of a job before and after a change."""

StepKey = str | tuple[str, int]


class Place(NamedTuple):
    """What a queue knows of a job."""

    state: str
    order: tuple[Any, ...]
    """Task, negative priority and number of a ready job. Worker and token of a running one."""
    task: str
    id: str
    key: str | None
    per_key: float
    lane: Lane

    @property
    def has_limit_of_task(self) -> bool:
        """Whether its `per_key` is `OF_TASK`."""
        return isinstance(self.per_key, float)


class Step(NamedTuple):
    """How a step or a wait has ended."""

    name: str
    kind: str
    result: bytes | None
    number: int
    """The task sees the outcomes of concurrent steps in this order."""
    seconds: float = 0
    is_optional: bool = False
    """Whether a run may begin a new step before it has asked for this one."""
    former_name: str | None = None
    nth: int | None = None
    """How often the task had used this name before, as it may after a failure. None in a result."""
    note: str | None = None
    """The text of a failure, or the name of a signal."""
    tries: int = 0
    """How many tries of a step have failed. It is 0 in the failures of releases 2.2 to 2.4."""
    outer: tuple[str, int] | None = None
    """For the failure of an inner step: the name and the `nth` of its outer step."""

    @property
    def key(self) -> StepKey:
        """What no other outcome of the job has."""
        return self.name if self.nth is None else (self.name, self.nth)

    @property
    def is_given_up(self) -> bool:
        """Whether the end of a race has left it behind."""
        return self.kind == CANCELLATION and self.note == RACE_OVER

    def checked(self) -> Step:
        """Raise an error for fields that would make a later call fail."""
        _check_names(self.name, self.former_name)
        check_number("number", self.number, 0, 1 << 53)
        check_number("seconds", self.seconds)
        if self.nth is not None:
            check_number("nth", self.nth, 0, 1 << 53)
            check_number("tries", self.tries, 0, 1 << 53)
        if self.outer is not None:
            name, nth = self.outer
            check_name("the name of a step", name)
            check_number("nth", nth, 0, 1 << 53)
        if self.kind not in (STEP, CHILDREN, FAILURE, CANCELLATION, RETRY, BEGINNING):
            raise ValueError(f"{self.kind!r:.100} is no kind of step")
        if type(self.result) is not bytes or type(self.is_optional) is not bool:
            raise TypeError("the result of a step must be bytes, and is_optional a bool")
        return self


class Wait(NamedTuple):
    """A step that needs no worker."""

    name: str
    kind: str
    seconds: float | None = None
    signals: tuple[str, ...] = ()
    is_optional: bool = False
    former_name: str | None = None

    @staticmethod
    def of_one(name: str, kind: str, seconds: float | None) -> Wait:
        """Return a sleep, or a wait for the signal of that name."""
        return Wait(name, kind, seconds, (name,) if kind == SIGNAL else ())

    def checked(self) -> Wait:
        """Raise an error for fields that would make a timer fail."""
        _check_names(self.name, self.former_name)
        check_number("the number of signals", len(self.signals), 0, SIGNALS_MAX)
        for signal in self.signals:
            check_name("the name of a signal", signal)
        if self.seconds is not None or self.kind in (SLEEP, PAUSE):
            check_number("seconds", self.seconds)
        if self.kind not in (SLEEP, PAUSE, SIGNAL, ANY_SIGNAL, CHILDREN):
            raise ValueError(f"{self.kind!r:.100} is no kind of wait")
        return self._replace(is_optional=bool(self.is_optional))


def _check_names(name: str, former_name: str | None) -> None:
    check_name("the name of a step", name)
    if former_name is not None:
        check_name("the former name of a step", former_name)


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
    if NOT_IN_NAMES.search(text) or not 0 < len(text.encode()) <= NAME_BYTES_MAX:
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


def check_concurrency(limit: int | None) -> None:
    """Raise an error unless this can be the limit of a task."""
    if limit is not None:
        check_number("concurrency", limit, 1, 10**9)


def time_limit(seconds: float | None, stored: list[Step]) -> float | None:
    """Return the limit of a run. The time-outs of earlier runs pass again, and don't count."""
    return seconds and seconds + sum(it.seconds for it in stored if it.kind == CANCELLATION)
