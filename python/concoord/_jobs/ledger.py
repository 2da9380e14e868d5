"""The *ledger* is what one run of a task knows about its steps. It makes no calls to the queue.

Each call of `job.step`, `job.sleep` or a similar method is a `Try`. A try ends with an *outcome*: a
result, a failure or a cancellation. After a failure, the task may use the step's name again, so one
step can have several tries.

A failure or a cancellation stays *unsent* until the task goes on to another step:

    job.step("a", f)        # the result is stored at once
    with suppress(OSError):
        job.step("b", g)    # fails; the failure is only added to `unsent`
    job.step("c", h)        # the failure of "b" is stored before "c" begins

If the exception of `b` had ended the attempt instead, nothing would be stored for `b`, and the next
attempt would simply run `b` again. If a failure ends the attempt after it was stored, `attempt_end`
decides whether the queue forgets that failure.

The ledger also notices when a run skips a stored step: see `Ledger.unused`. For that, the `note` of
a stored result has a *mark*, which says whether the step was inside or beside other steps.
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
"""A prefix for the note of a stored failure. Later runs call the step again instead of replaying.

It is set when the task has used a part of the exception that could not be stored.
"""

OUTERMOST = "outermost"
"""The mark of a result whose step was not inside another step or a race. Release 2.2 writes none.

If the task asked for other steps together with this step, a space and the `Try.group` follow.
"""

BESIDE = "beside"
"""The mark of an outermost result whose step ran at the same time as others of its group.

A later run may skip this step, provided that the run asks for another step of the same group.
An outermost step is inside no other step or race. A group is the steps of one `gather` or the like.
"""

INNER = "inner"
"""The mark of a result whose step was asked for by the function of another step."""

FAILURES_BYTES_MAX = 2 << 20
"""A job without `strict_steps` stores about this many bytes of failures.

The rest of the job's size limit is for results.
"""


class Strictness(enum.Enum):
    """How a job treats changed code, and failures to which a later step may have reacted."""

    STRICT_QUEUE = enum.auto()
    """The task and its queue both have `strict_steps`. In doubt, a failure is final.

    A final failure stays stored, so its step does not run again.
    """
    STRICT_TASK = enum.auto()
    """Only the task has `strict_steps`.

    In doubt, a step runs again, and the job gets a warning.
    """
    WARNING = enum.auto()
    """The task is not strict. Failed steps may always run again, and a skipped step only warns."""

    @property
    def is_strict(self) -> bool:
        """Whether a failure stays stored once a later step has reacted to it."""
        return self is not Strictness.WARNING


class Role(enum.Enum):
    """Who has asked for a try, and through which method."""

    PLAIN = enum.auto()
    """The task, through `job.step`, a sleep or a wait."""
    DURABLE = enum.auto()
    """The task, through `job.race`, `job.timeout` or `job.step_with`.

    These methods need their failures stored, even if the job has no room for plain failures.
    Plain failures are the failures of `job.step`, of sleeps and of waits.
    """
    IMPLIED = enum.auto()
    """One of those three methods itself, for a retry, a pause or a deadline.

    The task has not decided to begin this try, so the try never counts as a reaction to a failure.
    """


@dataclasses.dataclass(eq=False)
class Scope:
    """One call of the task, a step's function, a race branch or pool work. See `scopes.py`."""

    within: Try | None
    """The step whose function contains this scope, if any."""
    owner: object = None
    """The thread or asyncio task that makes the call.

    It is None for work in a thread pool, and for threads that the task starts with
    `threading.Thread`.
    """
    is_guessed: bool = False
    """Whether this scope stands for all plain threads that started while the step `within` ran.

    A plain thread is a thread that the task starts with `threading.Thread`.
    """
    is_pooled: bool = False
    stack: CallStack = ()
    """For work in a thread pool: the call stack of the code that submitted the work."""


class Asker(NamedTuple):
    """The thread or asyncio task that asks for a step, together with the scope that it is in."""

    scope: Scope
    thread_or_task: object

    @property
    def is_owner(self) -> bool:
        """Whether this thread or asyncio task runs the scope's function itself, and is no child."""
        return self.thread_or_task is self.scope.owner


@dataclasses.dataclass(eq=False)
class Try:
    """One call of `job.step`, `job.sleep` or a similar method."""

    name: str
    kind: str
    former_name: str | None
    role: Role
    branch: branches.Branch | None
    asker: Asker
    asked: int
    """When the task asked for the try. This is a tick of the ledger's logical clock."""
    began: int
    """The tick at which a new try began its work.

    Until then, and for a replay, it equals `asked`.
    """
    ended: int = 0
    """The tick at which the task got the try's result or exception."""
    handles: set[Try] = dataclasses.field(default_factory=set)
    """The failed tries in whose `except` or `finally` block the task asked for this try."""
    stack: CallStack = ()
    """The call stack that asked for the try. It is empty unless the task is strict."""
    function: object = None
    """The identity of the step's function, from `call_stacks.identity`."""
    nth: int = 0
    """How many tries with this name have failed before."""
    repeats: Try | None = None
    """The previous failed try of this name, if the task or `job.step_with` retried it directly."""
    started: float = dataclasses.field(default_factory=time.monotonic)
    outcome: Step | None = None
    is_new: bool = False
    """Whether this run has produced the outcome, and has not replayed it."""
    has_begun: bool = False
    """Whether the try may have had an effect, in this run or in an earlier run."""
    group: str | None = None
    """A label for the tries that a strict asyncio task asks for together, as in one `gather`.

    A later run must ask for at least one step of the group before it begins a new step.
    """
    error: BaseException | None = None
    is_hidden: bool = False
    """Whether `job.step_with` has retried this failed try, so that the task never saw its error."""
    is_late: bool = False
    """Whether a time-out cancelled the try during its replay, and that cancellation was ignored."""

    @property
    def names(self) -> tuple[str, ...]:
        """The names under which the outcome may be stored: the current one, and any former name."""
        return (self.name,) if self.former_name is None else (self.name, self.former_name)

    @property
    def within(self) -> Try | None:
        """The outer step whose function asked for this try, if any."""
        return self.asker.scope.within

    @property
    def may_be_outside(self) -> bool:
        """Whether the try is outside of all steps, or is only guessed to be inside a step."""
        return self.within is None or self.asker.scope.is_guessed

    @property
    def is_outermost(self) -> bool:
        """Whether the try is inside neither another step nor a race."""
        return self.within is None and self.branch is None

    @property
    def races(self) -> set[str]:
        """The names of the races that enclose the try."""
        return {it.race.name for it in self.branch.lineage} if self.branch else set()

    def is_inside(self, step: Try) -> bool:
        """Return whether this try is an inner step of `step`, at any depth."""
        return self.within is not None and (self.within is step or self.within.is_inside(step))


class Ledger:
    """The outcomes of earlier runs and of this run, and the tries that are under way."""

    def __init__(self, task: str, stored: Iterable[Step], strictness: Strictness) -> None:
        """Start a run with the outcomes that earlier runs have stored."""
        self.strictness = strictness
        self._task = task
        self._started = time.monotonic()
        self._outcomes: dict[StepKey, Step] = {}
        self._latest: dict[str, Try] = {}
        self._ticks = itertools.count()
        """A logical clock. It advances whenever a try is asked for, begins its work, or ends."""
        self._last_asked = -1
        self._failure_bytes = 0
        self._skippable: dict[str, list[str]] = {}
        """For each group of steps asked for together: the stored names marked `BESIDE`."""
        self.last_beginning = self.last_end = self.last_stored = -1
        self.tries: list[Try] = []
        self.failed: list[Try] = []
        self.open: set[Try] = set()
        """The tries that the task has asked for, and that have not ended."""
        self.unsent: list[Step] = []
        """The outcomes of this run that are waiting to be stored."""
        self.stored: list[Step] = []
        """The outcomes of earlier runs."""
        self.given_up: set[str] = set()
        """The names of the tries that earlier runs gave up, such as steps in a losing branch."""
        for step in stored:
            self._load(step)
        self.unused = {it.name: None for it in self.stored if not it.is_optional}
        """The stored steps that the task must still ask for before it begins a new step."""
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
        """Record the outcome of a new try, and return it.

        `ending` is an encoded result or an error.
        """
        now = time.monotonic()
        # Steps that overlap in time, including an inner step and its outer step, may come in
        # another order in a later run. So they are stored as optional, unless they belong to a
        # group of steps that were asked for together.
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
        if step.failed_try is None or of.role is not Role.PLAIN or not self.is_full:
            self.unsent.append(step)
            self._failure_bytes += _failure_bytes(step)
        return step

    @property
    def is_full(self) -> bool:
        """Whether failures exceed `FAILURES_BYTES_MAX`, so that further ones are not stored."""
        return self.strictness is Strictness.WARNING and self._failure_bytes > FAILURES_BYTES_MAX

    def begin_work(self, of: Try) -> None:
        """Note that a new try begins its work.

        Earlier cancellations have reached their steps by now.
        """
        of.began = self.last_beginning = next(self._ticks)

    def group_of(self, new: Try) -> str | None:
        """Return the group for a new try: the group of the other open tries, or a new group.

        A group is the tries that a strict asyncio task asks for together, as in one `gather`.

        Return None if another open try has already begun, because the two were not asked for
        together.
        """
        others = [it for it in list(self.open) if it is not new]
        if any(it.has_begun or it.began > it.asked for it in others):
            return None
        return next((it.group for it in others if it.group), f"{self.last_stored}.{new.asked}")

    def unfinished_parts(self) -> list[Step]:
        """Return the stored results of inner steps whose outer step may still have to run again."""
        later = (it for it in self.stored if it.number > self._last_asked)
        return [it for it in later if _mark_of(it).label == INNER]

    def outcomes(self) -> list[Step]:
        """Return all outcomes, from earlier runs and from this run."""
        new = (it.outcome for it in list(self.tries) if it.outcome)
        return list({it.key: it for it in (*self.stored, *new)}.values())

    def skipped(self) -> list[Step]:
        """Return the stored outcomes that a complete run asks for, but this run has not."""
        asked = {it.outcome.key for it in list(self.tries) if it.outcome}
        left = (it for it in self.stored if it.key not in asked)
        return [it for it in left if it.name in self.unused or _mark_of(it).is_outermost]

    def unreached_near(self, failure: Try) -> list[Step]:
        """Return stored outcomes that this run has not reached, and that may react to `failure`.

        `skipped` misses some of these outcomes, because they are optional and not marked as
        outermost: other failures, and results inside the same outer step or race as `failure`.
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
        """Return how long the replayed steps took originally.

        This run is faster by up to that time.
        """
        replayed = [it.outcome for it in list(self.tries) if it.outcome and not it.is_new]
        return sum(it.seconds for it in replayed if it.kind in (STEP, FAILURE))

    def withdraw(self, step: Step) -> None:
        """Forget a result that the queue has refused."""
        del self._outcomes[step.key]

    def give_up(self, name: str, nth: int) -> None:
        """Record that later runs must ignore a try, such as a step in a branch that lost its race.

        If the try is a sleep or a wait, the queue stops waiting for it.
        """
        number = next(self.numbers)
        step = Step(name, CANCELLATION, b"0", number, is_optional=True, failed_try=nth)
        self.unsent.append(step._replace(note=RACE_OVER))

    def hide(self, step: Try, repeated: Iterable[Try]) -> None:
        """Prepare `job.step_with` to retry a failed step without showing the error to the task.

        The next try replays the outcomes of the step's inner steps, except that the failed steps in
        `repeated` run again.
        """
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
        """Note that the task now gets the outcome of a try.

        After an error, the name may be reused.
        """
        of.ended = next(self._ticks)
        of.error = error
        if not of.is_late:
            self.last_end = of.ended
        self.open.discard(of)
        if error is not None and of.outcome is not None:
            self.failed.append(of)

    def handled(self) -> set[Try]:
        """Return the failed tries in whose `except` or `finally` block the caller is."""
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
        # A worker with older code still asks for a renamed step by its former name.
        if step.former_name is not None:
            self._outcomes[step._replace(name=step.former_name).key] = step

    def _find(self, of: Try) -> Step | None:
        keys: list[StepKey] = [*((it, of.nth) for it in of.names), *of.names]
        found = (self._outcomes[it] for it in keys if it in self._outcomes)
        return next((it for it in found if not self._runs_again(it)), None)

    def _runs_again(self, step: Step) -> bool:
        if self.strictness.is_strict or step.kind != FAILURE:
            return False
        return (step.note or "").startswith(RUNS_AGAIN)


class _Mark(NamedTuple):
    """The parsed note of a stored result."""

    label: str = ""
    """`OUTERMOST`, `BESIDE` or `INNER`. It is empty if the result has no mark."""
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
