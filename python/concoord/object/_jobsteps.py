"""What one job has stored: its values, the outcomes of its steps, and the waits that are not over.

Each value and each outcome is an item, so a step costs the same however large its job is. A wait
becomes an outcome only when its task gets to see it. So of several waits, one ends first in all
runs.
"""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING, Any

import concoord
from concoord.exception import TooLargeError
from concoord.object._jobterms import (
    ANY_SIGNAL,
    BEGINNING,
    CHILDREN,
    JOB_BYTES_MAX,
    PAUSE,
    RETRY,
    SIGNAL,
    SLEEP,
    STEP_BYTES,
    STEPS_MAX,
    Step,
    StepKey,
    Wait,
    too_large,
)

if TYPE_CHECKING:
    from collections.abc import Callable

PREVIEW_CHARS_MAX, PREVIEW_BYTES_MAX = 500, 64 << 10

PART_BYTES = 512 << 10
"""The memory quota counts a much larger record twelve times, as if it were an object in memory."""

Ending = tuple[int, float, str | None]
"""How a wait ends: two numbers that sort the earliest first, and its signal."""


class Steps:
    """A part of `StoredJob`. The timer of a wait calls its method `_pass`."""

    followed: tuple[int, str] = -1, ""
    """The number of the last failure after which a step has begun, and the name of that step."""

    def __init__(self) -> None:
        """Begin with nothing."""
        self.outcomes: concoord.SortedDict[StepKey, tuple[Any, ...]] = concoord.SortedDict()
        """The time, the attempt, and the fields of a `Step`."""
        self.values: concoord.SortedDict[Any, bytes] = concoord.SortedDict()
        """The arguments, the result, each signal, and a mark for each child that has not ended."""
        self.signals: list[str] = []
        self.waits: dict[str, dict[str, Any]] = {}
        self.size = self.failures = self.next_number = 0

    def put(self, name: str, value: bytes) -> None:
        """Store the arguments or the result."""
        self._grow(f"the {name}", len(value))
        self.write_value(name, value)

    def write_value(self, name: str, value: bytes) -> None:
        """Store one of these whose size is counted. Its last part is not full."""
        for start in range(0, len(value) + 1, PART_BYTES):
            self.values[name, start] = value[start : start + PART_BYTES]

    def value(self, name: str) -> bytes | None:
        """Return the arguments or the result."""
        value = part = self.values.get((name, 0))
        while value and part and len(part) == PART_BYTES:
            value += (part := self.values[name, len(value)])
        return value

    def all(self) -> list[Step]:
        """Return the outcomes, in the order in which the task has seen them."""
        stored = self.outcomes.values() if self.next_number else ()
        return sorted((Step(*it[2:]) for it in stored), key=lambda it: it.number)

    def get(self, key: StepKey) -> Step | None:
        """Return an outcome."""
        return Step(*self.outcomes[key][2:]) if key in self.outcomes else None

    def add(self, step: Step, attempt: int) -> None:
        """Store an outcome. The first result stays, but a later failure replaces an earlier one."""
        if step.kind == BEGINNING:
            if step.number > self.followed[0]:
                self.followed = step.number, step.name
            return
        if step.nth is not None and (old := self.get(step.key)) and old.number > step.number:
            return
        if step.name in self.waits:
            self._drop_wait(step.name)
        if step.nth is not None:
            self.discard(step.key)
            self.failures += 1
        elif step.name in self.outcomes:
            return
        else:
            self._check_count()
        self._grow(f"the result of the step {step.name!r}", _size(step))
        self.write(step, time.time(), attempt)

    def write(self, step: Step, ended: float, attempt: int) -> None:
        """Store an outcome whose size is counted."""
        self.outcomes[step.key] = (ended, attempt, *step)
        self.next_number = max(self.next_number, step.number + 1)

    def discard(self, key: StepKey) -> Step | None:
        """Remove an outcome, and return it."""
        if step := self.get(key):
            del self.outcomes[key]
            self.size -= _size(step)
            self.failures -= step.nth is not None
        return step

    def last_attempt(self) -> int:
        """Return the last attempt of the job that has stored an outcome, or 0."""
        return max((it[1] for it in self.outcomes.values()), default=0)

    def failed(self) -> list[Step]:
        """Return the failures and the failed tries of the steps that have not succeeded later."""
        steps = (it for it in self.all() if it.nth is not None and not it.is_given_up)
        return [it for it in steps if it.name not in self.outcomes]

    def is_followed(self, failure: Step) -> bool:
        """Return whether a step has begun since a failure, and so may have reacted to it."""
        # Releases 2.2 to 2.4 have kept a failure only if the task had gone on after it.
        return failure.kind != RETRY and (not failure.tries or failure.number <= self.followed[0])

    def forget_failures(self, keys: list[StepKey]) -> None:
        """Let these steps run again. The task may then skip what has followed them."""
        forgotten = [it for key in keys if (it := self.discard(key))]
        first = min((it.number for it in forgotten if it.kind != RETRY), default=math.inf)
        last = -1
        for ended, attempt, *fields in self.outcomes.values() if forgotten else ():
            step = Step(*fields)
            last = max(last, step.number)
            if step.number > first:
                self.write(step._replace(is_optional=True), ended, attempt)
        if forgotten:
            # The next run may give the numbers after `last` to new failures.
            self.followed = min(self.followed[0], last), self.followed[1]

    def add_signal(self, name: str, value: bytes) -> bool:
        """Store a signal. Return False if it is not the first one, or its wait is over."""
        if name in self.signals or name in self.outcomes:
            return False
        if name in self.waits and self.ending(name):
            return False
        if len(self.signals) >= STEPS_MAX:
            raise TooLargeError(f"the job has {STEPS_MAX} signals already")
        self._grow(f"the signal {name!r}", STEP_BYTES + len(name.encode()) + len(value))
        self.signals.append(name)
        self.values[SIGNAL, name] = value
        return True

    def begin_wait(self, wait: Wait) -> None:
        """Begin a wait, unless an earlier run has done so. Its end needs no further room."""
        if wait.name in self.waits:
            return
        self._check_count()
        # Any number of such waits may copy the same signal.
        copied = wait.signals if wait.kind == ANY_SIGNAL else ()
        size = max((len(self.values.get((SIGNAL, it), b"")) for it in copied), default=0)
        self._grow(f"the step {wait.name!r}", STEP_BYTES + len(wait.name.encode()) + size)
        self.write_wait(wait, time.time())

    def write_wait(self, wait: Wait, started: float) -> None:
        """Store a wait whose size is counted, and set its timer."""
        due = timer = None
        if wait.seconds is not None:
            due = time.time() + wait.seconds
            if wait.kind in (SLEEP, PAUSE):
                timer = concoord.call_at(due, "_pass", wait.name)
            else:  # an outage does not count, since nobody could send the signal
                timer = concoord.call_later(wait.seconds, "_pass", wait.name)
        self.waits[wait.name] = {**wait._asdict(), "started": started, "due": due, "timer": timer}

    def pass_time(self, name: str) -> None:
        """Note that the time of a wait is over."""
        self.waits[name]["signals_in_time"] = len(self.signals)

    def ending(self, name: str) -> Ending | None:
        """Return how a wait ends, if it can end now."""
        wait = self.waits[name]
        if wait["kind"] == CHILDREN:
            left = self.values.keys(start=(CHILDREN, name), stop=(CHILDREN, name, b""))
            return None if left else (STEPS_MAX, math.inf, None)
        in_time = wait.get("signals_in_time")
        for at, signal in enumerate(self.signals[:in_time]):
            if signal in wait["signals"]:
                return at, math.inf, signal
        return None if in_time is None else (in_time, wait["due"], None)

    def first_to_end(self, names: list[str]) -> tuple[str, str | None] | None:
        """Return the first of these waits that can end, with its signal."""
        endings = [(it[:2], name, it[2]) for name in names if (it := self.ending(name))]
        return min(endings)[1:] if endings else None

    def end_wait(self, name: str, signal: str | None, number: int, attempt: int) -> None:
        """Turn a wait into an outcome.

        A pause and a wait for children stay until the worker stores how their step has ended.
        """
        if self.waits[name]["kind"] in (CHILDREN, PAUSE):
            return
        wait, now = self._pop_wait(name), time.time()
        value = None if signal is None else self.values[SIGNAL, signal]
        step = Step(name, wait["kind"], value, number, now - wait["started"], note=signal)
        step = step._replace(is_optional=wait["is_optional"], former_name=wait["former_name"])
        self.write(step, now, attempt)

    def drop_waits(self) -> None:
        """Forget all waits. They begin again if the job is retried."""
        for name in list(self.waits):
            self._drop_wait(name)

    def describe(self, attempt: int) -> list[dict[str, Any]]:
        """Return the outcomes and the waits as `show` has them."""
        rows = {}
        for ended, its_attempt, *fields in self.outcomes.values():
            step = Step(*fields)
            text = preview(step.result) if step.nth is None else step.note
            row = step.name, step.kind, ended - step.seconds, ended, its_attempt, text
            rows[step.number, step.name] = row
        waits = self.waits.items()
        ordered = [rows[it] for it in sorted(rows)]
        ordered += [(name, it["kind"], it["started"], None, attempt, None) for name, it in waits]
        names = "name", "kind", "started", "ended", "attempt", "result"
        return [dict(zip(names, it, strict=True)) for it in ordered]

    def _pop_wait(self, name: str) -> dict[str, Any]:
        wait = self.waits.pop(name)
        if wait["timer"] is not None:
            concoord.cancel_later(wait["timer"])
        return wait

    def _drop_wait(self, name: str) -> None:
        self._pop_wait(name)
        self.size -= STEP_BYTES + len(name.encode())

    def _check_count(self) -> None:
        if len(self.outcomes) - self.failures + len(self.waits) >= STEPS_MAX:
            message = f"a job may have at most {STEPS_MAX} steps: continue in another job"
            raise TooLargeError(message)

    def _grow(self, what: str, size: int) -> None:
        if self.size + size > JOB_BYTES_MAX:
            raise too_large(what)
        self.size += size


def _size(step: Step) -> int:
    texts = step.name + (step.former_name or "") + (step.note or "")
    texts += step.outer[0] if step.outer else ""
    return STEP_BYTES + len(texts.encode()) + len(step.result or b"")


def preview(encoded: bytes | None, text_of: Callable[[Any], str] = repr) -> str | None:
    """Return a short text for a value of a user."""
    if encoded is None:
        return None
    try:
        text = text_of(concoord.decode(encoded)) if len(encoded) <= PREVIEW_BYTES_MAX else None
    except Exception:
        text = None
    if text is None:
        return f"<{len(encoded)} bytes>"
    return text if len(text) <= PREVIEW_CHARS_MAX else text[:PREVIEW_CHARS_MAX] + "…"
