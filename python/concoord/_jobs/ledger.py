"""What one run of a task knows of its steps. It makes no calls.

A step ends with a result, a failure or a cancellation. The last two stay *unsent* until the task
goes on: if they end the attempt instead, the step is simply run again. If they end it after they
were stored, `attempt_end` decides whether the queue forgets them.
"""

from __future__ import annotations

import asyncio
import dataclasses
import enum
import itertools
import sys
import time
from typing import TYPE_CHECKING, NamedTuple

from concoord._jobs import branches, failures
from concoord.exception import FatalJobError
from concoord.object._jobterms import (
    CANCELLATION,
    CHILDREN,
    FAILURE,
    RACE_OVER,
    STEP,
    Step,
    StepKey,
    check_name,
)

if TYPE_CHECKING:
    from collections.abc import Iterable

    from concoord._jobs.call_stacks import CallStack

RUNS_AGAIN = "runs again after "
"""The note of a failure begins so if the task needs more of its exception than is stored."""

OUTERMOST = "outermost"
"""The note of a result from outside of any other step or race. Release 2.2 writes none.

If other steps were asked for together with it, a space and its `Try.group` follow.
"""

BESIDE = "beside"
"""In place of `OUTERMOST`, if the task may skip the step once it asks for another of its group."""

INNER = "inner"
"""The note of a result from the function of another step."""

FAILURES_BYTES_MAX = 2 << 20
"""Without `strict_steps`, further failures are not stored, so that results still have room."""


class Strictness(enum.Enum):
    """How firmly a job keeps to the way that it has taken."""

    STRICT_QUEUE = enum.auto()
    """A failure is final unless a rehearsal proves that no step depends on it."""
    STRICT_TASK = enum.auto()
    """By its own option alone, as in release 2.2. In doubt, a step runs again with a warning."""
    WARNING = enum.auto()
    V2_1 = enum.auto()
    """Failures are neither stored nor replayed, and no job is declined."""

    @property
    def is_strict(self) -> bool:
        """Whether the task has `strict_steps`."""
        return self in (Strictness.STRICT_QUEUE, Strictness.STRICT_TASK)


class Role(enum.Enum):
    """The origin of a try of a step."""

    PLAIN = enum.auto()
    DURABLE = enum.auto()
    """The task, with a form whose failures are always stored: a race, or a step with retries."""
    IMPLIED = enum.auto()
    """Such a form, for a further try, a pause or a deadline. That is no decision of the task."""


@dataclasses.dataclass(eq=False)
class Scope:
    """A call that asks for steps. `strands.py` tells which."""

    within: Try | None
    """The step in whose function it is."""
    owner: object = None
    """The thread or asyncio task that makes the call, unless that is one of a pool."""
    is_guessed: bool = False
    """Whether this strand groups all plain threads that start while the enclosing step runs."""
    is_pooled: bool = False
    stack: CallStack = ()
    """Where it was given to its pool."""


class Asker(NamedTuple):
    """A thread or an asyncio task, while it works for a strand."""

    scope: Scope
    thread_or_task: object

    @property
    def is_owner(self) -> bool:
        """Whether it is the function of the task, step or branch itself."""
        return self.thread_or_task is self.scope.owner


@dataclasses.dataclass(eq=False)
class Try:
    """One call of `job.step`, `job.sleep` or the like."""

    name: str
    kind: str
    former_name: str | None
    role: Role
    branch: branches.Branch | None
    asker: Asker
    asked: int
    began: int
    ended: int = 0
    """These three count the beginnings and ends of all tries."""
    handles: set[Try] = dataclasses.field(default_factory=set)
    """The failures in whose `except` or `finally` block it was asked for."""
    stack: CallStack = ()
    """In a strict task, where it was asked for, behind the code that has started its asker."""
    function: object = None
    """See `sites.identity`."""
    nth: int = 0
    """How many tries with this name have failed before."""
    repeats: Try | None = None
    """The last of those, if the task has done no other step since."""
    started: float = dataclasses.field(default_factory=time.monotonic)
    outcome: Step | None = None
    is_new: bool = False
    """Whether the outcome is from this run."""
    has_begun: bool = False
    """Whether it may have had an effect, in this run or an earlier one."""
    group: str | None = None
    """The same for the tries that are asked for together. Later runs must ask for one of them."""
    error: BaseException | None = None
    is_hidden: bool = False
    """Whether it was tried again without the task seeing its error."""
    is_late: bool = False
    """Whether a time-out has come before its stored outcome was returned."""

    @property
    def names(self) -> tuple[str, ...]:
        """The names under which it may be stored."""
        return (self.name,) if self.former_name is None else (self.name, self.former_name)

    @property
    def within(self) -> Try | None:
        """The step whose function has asked for it."""
        return self.asker.scope.within

    @property
    def may_be_outside(self) -> bool:
        """Whether it is not known to be an inner step."""
        return self.within is None or self.asker.scope.is_guessed

    @property
    def is_outermost(self) -> bool:
        """Whether it is outside of any other step or race."""
        return self.within is None and self.branch is None

    @property
    def races(self) -> set[str]:
        """The names of the races that enclose it."""
        return {it.race.name for it in self.branch.lineage} if self.branch else set()

    def is_inside(self, step: Try) -> bool:
        """Return whether it is an inner step of that one, at any depth."""
        return self.within is not None and (self.within is step or self.within.is_inside(step))


class Ledger:
    """The stored outcomes, those of this run, and the tries that are under way."""

    def __init__(self, task: str, stored: Iterable[Step], strictness: Strictness) -> None:
        """Begin a run."""
        self.strictness = strictness
        self._task = task
        self._started = time.monotonic()
        self._outcomes: dict[StepKey, Step] = {}
        self._latest: dict[str, Try] = {}
        self._ticks = itertools.count()
        self._last_asked = -1
        self._failure_bytes = 0
        self._skippable: dict[str, list[str]] = {}
        """For each group, the stored steps with the mark `BESIDE`."""
        self.last_beginning = self.last_end = self.last_stored = -1
        self.tries: list[Try] = []
        self.failed: list[Try] = []
        self.open: set[Try] = set()
        self.unsent: list[Step] = []
        self.stored: list[Step] = []
        """The outcomes of earlier runs."""
        self.given_up: set[str] = set()
        """The steps and waits that were left behind by the end of a race."""
        for step in stored:
            self._load(step)
        self.unused = {it.name: None for it in self.stored if not it.is_optional}
        """The stored steps that the task must ask for before it begins a new one."""
        if any(map(self._runs_again, self.stored)):
            self.unused.clear()
        self.numbers = itertools.count(self.last_stored + 1)

    def begin(self, name: str, kind: str, former_name: str | None, role: Role, asker: Asker) -> Try:
        """Reserve the name of a step, and find its outcome if it has one."""
        for each in (name,) if former_name is None else (name, former_name):
            check_name("the name of a step", each)
        name = branches.full_name(name)
        former_name = former_name and branches.full_name(former_name)
        tick = self.last_beginning = next(self._ticks)
        new = Try(
            name, kind, former_name, role, branches.current.get(), asker, asked=tick, began=tick
        )
        for each in new.names:
            check_name("the name of a step", each)
            if each in self._latest and self._latest[each].error is None:
                raise self.duplicate(each)
        if last := self._latest.get(name):
            new.nth = last.nth + 1
            if last.is_hidden or last.ended + 1 == tick:
                new.repeats = last
        new.outcome = self._find(new)
        if new.outcome:
            if new.outcome.kind not in (kind, FAILURE, CANCELLATION):
                raise FatalJobError(
                    f"{name!r} was a {new.outcome.kind} before, and is a {kind} now"
                )
            new.has_begun = True
            self._last_asked = max(self._last_asked, new.outcome.number)
            self.unused.pop(new.outcome.name, None)
            for each in self._skippable.pop(_mark_of(new.outcome).group, ()):
                self.unused.pop(each, None)
        self.unused.pop(name, None)
        self._latest.update(dict.fromkeys(new.names, new))
        self.tries.append(new)
        self.open.add(new)
        return new

    def duplicate(self, name: str) -> FatalJobError:
        """Return the error for a name that is used twice."""
        return FatalJobError(
            f"the task {self._task} has two steps with the name {name!r}. Each step, sleep "
            'and wait needs its own: in a loop, write f"page-{number}"'
        )

    def add(self, of: Try, ending: bytes | BaseException, number: int) -> Step:
        """Note how a new try has ended."""
        now = time.monotonic()
        # Steps at the same time, or one inside another, have no order that all runs must keep.
        overlaps = len(self.open) > 1 or any(it.ended > of.began for it in self.failed[-1:])
        facts = number, now - of.started, overlaps and of.group is None, of.former_name
        if isinstance(ending, bytes):
            step = Step(of.name, of.kind, ending, *facts, note=self._note(of, overlaps=overlaps))
        elif isinstance(ending, asyncio.CancelledError):
            step = Step(of.name, CANCELLATION, b"%f" % (now - self._started), *facts, of.nth)
        else:
            note = failures.line(ending)
            if (earlier := self._outcomes.get((of.name, of.nth))) and self._runs_again(earlier):
                note = RUNS_AGAIN + note
            step = Step(of.name, FAILURE, failures.dump(ending), *facts, of.nth, note)
        of.outcome = self._outcomes[step.key] = step
        of.is_new = True
        drops_failure = self.strictness is Strictness.V2_1 or self.is_full
        if step.failed_try is None or of.role is not Role.PLAIN or not drops_failure:
            self.unsent.append(step)
            self._failure_bytes += _failure_bytes(step)
        return step

    @property
    def is_full(self) -> bool:
        """Whether failures have used up their share of the job's room."""
        return self.strictness is Strictness.WARNING and self._failure_bytes > FAILURES_BYTES_MAX

    def begin_work(self, of: Try) -> None:
        """Note that a new try goes on. Earlier cancellations have reached their steps by now."""
        of.began = self.last_beginning = next(self._ticks)

    def group_of(self, new: Try) -> str | None:
        """Return the group of a try that was just asked for, unless another is under way."""
        others = [it for it in list(self.open) if it is not new]
        if any(it.has_begun or it.began > it.asked for it in others):
            return None
        return next((it.group for it in others if it.group), f"{self.last_stored}.{new.asked}")

    def unfinished_parts(self) -> list[Step]:
        """Return the stored results that may belong inside of a step that has not ended."""
        later = (it for it in self.stored if it.number > self._last_asked)
        return [it for it in later if _mark_of(it).label == INNER]

    def outcomes(self) -> list[Step]:
        """Return those of earlier runs and of this one."""
        new = (it.outcome for it in list(self.tries) if it.outcome)
        return list({it.key: it for it in (*self.stored, *new)}.values())

    def skipped(self) -> list[Step]:
        """Return the outcomes of earlier runs that the task should have asked for by its end."""
        asked = {it.outcome.key for it in list(self.tries) if it.outcome}
        left = (it for it in self.stored if it.key not in asked)
        return [it for it in left if it.name in self.unused or _mark_of(it).is_outermost]

    def unreached_near(self, failure: Try) -> list[Step]:
        """Return the effects of earlier runs that `skipped` misses, since they have no mark.

        These are failures, and the results in the step or race that has this failure.
        """
        tries = list(self.tries)
        asked = {it.outcome.key for it in tries if it.outcome}
        names = {it.name for it in tries} | {it.name for it in self.stored}
        other_races = tuple(f"{it}/" for it in names - failure.races)
        left = (it for it in self.stored if it.key not in asked and it.kind in (STEP, FAILURE))
        in_view = (it for it in left if failure.within or _mark_of(it).label != INNER)
        return [it for it in in_view if not it.name.startswith(other_races)]

    @property
    def seconds(self) -> float:
        """How long this run has taken so far."""
        return time.monotonic() - self._started

    def saved_seconds(self) -> float:
        """Return how far this run may be ahead of the earlier ones, since it skips their steps."""
        replayed = [it.outcome for it in list(self.tries) if it.outcome and not it.is_new]
        return sum(it.seconds for it in replayed if it.kind in (STEP, FAILURE))

    def withdraw(self, step: Step) -> None:
        """Forget a result that the queue has refused."""
        del self._outcomes[step.key]

    def give_up(self, name: str, nth: int) -> None:
        """Let later runs ignore a try, such as a race's loser. The queue then drops its wait."""
        number = next(self.numbers)
        step = Step(name, CANCELLATION, b"0", number, is_optional=True, failed_try=nth)
        self.unsent.append(step._replace(note=RACE_OVER))

    def hide(self, step: Try, repeated: Iterable[Try]) -> None:
        """Prepare the next try of a step. Its inner steps are replayed, except for `repeated`."""
        step.is_hidden = True
        for each in repeated:
            self._outcomes.pop((each.name, each.nth), None)
            self.give_up(each.name, each.nth)
        for name, each in list(self._latest.items()):
            if each.is_inside(step):
                del self._latest[name]
        for each in [it for it in self.failed if it.is_inside(step)]:
            self.failed.remove(each)

    def end(self, of: Try, error: BaseException | None) -> None:
        """Note that the task now sees the end of a try. After an error, its name is free again."""
        of.ended = next(self._ticks)
        of.error = error
        if not of.is_late:
            self.last_end = of.ended
        self.open.discard(of)
        if error is not None and of.outcome is not None:
            self.failed.append(of)

    def handled(self) -> set[Try]:
        """Return the failures in whose `except` or `finally` block the caller is."""
        if (error := sys.exc_info()[1]) is None:
            return set()
        chain = set(map(id, failures.chain(error)))
        return {it for it in self.failed[:] if id(it.error) in chain}

    def has_result(self, name: str) -> bool:
        """Return whether a try with this name has succeeded."""
        return name in self._outcomes

    def _note(self, of: Try, *, overlaps: bool) -> str | None:
        if not of.is_outermost:
            return INNER if of.within else None
        if of.group and any(it.group == of.group and it is not of for it in list(self.tries)):
            return f"{BESIDE if overlaps else OUTERMOST} {of.group}"
        return OUTERMOST

    def _load(self, step: Step) -> None:
        self.last_stored = max(self.last_stored, step.number)
        if step.is_given_up:
            self.given_up.add(step.name)
            return
        self.stored.append(step)
        if (mark := _mark_of(step)).label == BESIDE:
            self._skippable.setdefault(mark.group, []).append(step.name)
        self._failure_bytes += _failure_bytes(step)
        self._outcomes[step.key] = step
        if step.former_name is not None:  # for a worker that has the code from before
            self._outcomes[step._replace(name=step.former_name).key] = step

    def _find(self, of: Try) -> Step | None:
        keys: list[StepKey] = list(of.names)
        if self.strictness is not Strictness.V2_1 or of.role is not Role.PLAIN:
            keys[:0] = [(it, of.nth) for it in of.names]
        found = (self._outcomes[it] for it in keys if it in self._outcomes)
        return next((it for it in found if not self._runs_again(it)), None)

    def _runs_again(self, step: Step) -> bool:
        if self.strictness.is_strict or step.kind != FAILURE:
            return False
        return (step.note or "").startswith(RUNS_AGAIN)


class _Mark(NamedTuple):
    """The parts of the note of a result."""

    label: str = ""
    group: str = ""

    @property
    def is_outermost(self) -> bool:
        return self.label in (OUTERMOST, BESIDE)


def _mark_of(step: Step) -> _Mark:
    if step.kind not in (STEP, CHILDREN) or step.note is None:
        return _Mark()
    label, _, group = step.note.partition(" ")
    return _Mark(label, group)


def _failure_bytes(step: Step) -> int:
    if step.failed_try is None:
        return 0
    return len(step.result or b"") + len(step.note or "")
