"""The *ledger* is what one run of a task knows about its steps. It makes no calls to the queue.

Each call of `job.step`, `job.sleep` or a similar method is an `Ask`. It ends with an *outcome*: a
result, a failure or a cancellation. An ask may need several *tries* of its function, and only the
failure of the last try is its outcome. After a failure, the task may use the step's name again.

Results and failures are stored before the task sees them. A cancellation can't wait for that, so it
stays *unsent* until the next call to the queue, which comes before the next step begins.

The failures of one name are numbered by `Ask.nth`, and each run must give an ask the same number.
A run that replays an outer step does not ask for its inner steps. So a failure names its outer
step, and later asks pass over that failure once the outer step has an outcome.

The ledger also notices when a run skips a stored step: see `Ledger.unused`. For that, the `note` of
a stored result has a *mark*, which says whether the step was inside or beside other steps.
"""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
import time
from typing import TYPE_CHECKING, NamedTuple

from concoord._jobs.run import branches, failures, old_versions
from concoord.exception import FatalJobError
from concoord.object._jobterms import (
    BEGINNING,
    CANCELLATION,
    CHILDREN,
    FAILURE,
    RACE_OVER,
    RETRY,
    STEP,
    Step,
    StepKey,
    check_name,
)

if TYPE_CHECKING:
    from collections.abc import Iterable


OUTERMOST = "outermost"
"""The mark of a result whose step was not inside another step or a race. Release 2.2 writes none.

If the task asked for other steps together with this step, a space and the `Ask.group` follow.
"""

BESIDE = "beside"
"""The mark of an outermost result whose step ran at the same time as others of its group.

A later run may skip this step, provided that the run asks for another step of the same group.
An outermost step is inside no other step or race. A group is the steps of one `gather` or the like.
"""

INNER = "inner"
"""The mark of a result whose step was asked for by the function of another step."""


class NameWithoutContextError(Exception):
    """A name is used twice, and at least once by a thread without the task's context."""


@dataclasses.dataclass(eq=False)
class Ask:
    """One call of `job.step`, `job.sleep` or a similar method."""

    name: str
    kind: str
    former_name: str | None
    branch: branches.Branch | None
    within: Ask | None
    """The outer step whose function is known to have asked for this step, if any."""
    lacks_context: bool
    """Whether the asking thread lacks the task's context variables, as the threads of a pool do.

    Nothing tells which code has started such a thread. So the step counts as a step of the task
    itself, and its name has one outcome.
    """
    asked: int
    """When the task asked. This is a tick of the ledger's logical clock."""
    began: int
    """The tick at which the latest try began. Until then, and for a replay, it equals `asked`."""
    ended: int = 0
    """The tick at which the task got the result or the exception."""
    nth: int = 0
    """How many asks with this name have failed before."""
    attempts: int = 1
    """How many tries the step has."""
    tries: int = 0
    """How many tries have failed, or were cut off by the loss of a worker."""
    is_retrying: bool = False
    """Whether a try has failed. The next try begins by itself, so it reacts to no other step."""
    started: float = dataclasses.field(default_factory=time.monotonic)
    outcome: Step | None = None
    is_new: bool = False
    """Whether this run has produced the outcome, and has not replayed it."""
    has_begun: bool = False
    """Whether the step may have had an effect, in this run or in an earlier run."""
    group: str | None = None
    """A label for the steps that an asyncio task asks for together, as in one `gather`.

    A later run must ask for at least one step of the group before it begins a new step.
    """
    error: BaseException | None = None
    """The exception that the task has got."""
    is_race: bool = False
    is_deadline: bool = False
    """Whether this is the sleep that `job.timeout` adds by itself."""
    has_timed_out: bool = False
    """Whether this is a `job.timeout` whose deadline has won in this run."""
    is_late: bool = False
    """Whether a time-out cancelled the replay, and that cancellation was ignored."""

    @property
    def names(self) -> tuple[str, ...]:
        """The names under which the outcome may be stored: the current one, and any former name."""
        return (self.name,) if self.former_name is None else (self.name, self.former_name)

    @property
    def has_failed(self) -> bool:
        """Whether the task has got an exception, after which it may use the name again.

        A wait that has timed out has not failed, although it raises `TimeoutError`.
        """
        outcome = self.outcome
        return self.error is not None and (outcome is None or outcome.nth is not None)

    @property
    def is_cancelled(self) -> bool:
        """Whether the outcome is a cancellation."""
        return self.outcome is not None and self.outcome.kind == CANCELLATION

    @property
    def is_abandoned(self) -> bool:
        """Whether its race is over, or a step that encloses it was cancelled."""
        if self.branch and self.branch.has_lost:
            return True
        return self.within is not None and (self.within.is_cancelled or self.within.is_abandoned)

    def is_inside(self, step: Ask) -> bool:
        """Return whether this is known to be an inner step of a step or a race, at any depth."""
        if step.is_race:
            return self.name.startswith(f"{step.name}/")
        return self.within is not None and (self.within is step or self.within.is_inside(step))


class Ledger:
    """The outcomes of earlier runs and of this run, and the asks that are under way."""

    def __init__(self, task: str, stored: Iterable[Step], cut_off: int) -> None:
        """Start a run with the outcomes that earlier runs have stored.

        Since the last of these outcomes, `cut_off` runs have ended by a death or a time limit.
        """
        self._task = task
        self._cut_off = cut_off
        self._started = time.monotonic()
        self._outcomes: dict[StepKey, Step] = {}
        self._retried: dict[tuple[str, int], int] = {}
        """How many tries have failed, for each step that has had no final failure."""
        self._holders: dict[str, list[Ask]] = {}
        """The asks that have used each name, in their order."""
        self._ticks = itertools.count()
        """A logical clock. It advances whenever a step is asked for, begins a try, or ends."""
        self._last_asked = self._followed = self._last_beginning = -1
        self._skippable: dict[str, list[str]] = {}
        """For each group of steps asked for together: the stored names marked `BESIDE`."""
        self._asks: list[Ask] = []
        self.last_end = self.last_stored = -1
        self.failed: list[Ask] = []
        self.open: set[Ask] = set()
        """The asks that have not ended."""
        self.unsent: list[Step] = []
        """The outcomes of this run that are waiting to be stored."""
        self.stored: list[Step] = []
        """The outcomes of earlier runs."""
        self.given_up: set[str] = set()
        """The names of the asks that were given up, such as steps in a losing branch."""
        for step in stored:
            self._load(step)
        required = (it for it in self.stored if not it.is_optional)
        self.unused = {it.name: None for it in required if not old_versions.is_pause(it)}
        """The stored steps that the task must still ask for before it begins a new step."""
        self.unresumed = {name for name, _ in self._retried if name not in self._outcomes}
        """The steps that wait for their next try, and for which this run has not asked yet."""
        self.numbers = itertools.count(self.last_stored + 1)

    def begin(
        self,
        name: str,
        kind: str,
        former_name: str | None,
        within: Ask | None,
        *,
        lacks_context: bool,
    ) -> Ask:
        """Reserve the name of a step, and find its outcome if it has one."""
        for each in (name,) if former_name is None else (name, former_name):
            check_name("the name of a step", each)
        name = branches.full_name(name)
        former_name = former_name and branches.full_name(former_name)
        tick = self._last_beginning = next(self._ticks)
        branch = branches.current.get()
        new = Ask(name, kind, former_name, branch, within, lacks_context, asked=tick, began=tick)
        for each in new.names:
            check_name("the name of a step", each)
        new.nth = self._next_use(name, lacks_context=lacks_context)
        if former_name is not None:
            self._next_use(former_name, lacks_context=lacks_context)
        self.look_up(new)
        for each in new.names:
            self._holders.setdefault(each, []).append(new)
        self._asks.append(new)
        self.open.add(new)
        return new

    def _next_use(self, name: str, *, lacks_context: bool) -> int:
        """Return the `Ask.nth` of a new ask with this name. Raise an error if the name is taken."""
        last = self._holder_of(name)
        if last is None:
            return 0
        if last.lacks_context or lacks_context:
            is_earlier = self._may_be_of_earlier_try(last)
            is_old = old_versions.is_failure(last.outcome)
            if is_earlier and lacks_context and not is_old and last not in self.open:
                return 0
            if is_earlier or not is_old:
                raise NameWithoutContextError(name)
        if not last.has_failed:
            raise self.duplicate(name)
        return last.nth + 1

    def _may_be_of_earlier_try(self, ask: Ask) -> bool:
        """Return whether an ask lacks the context, and came in a try that its step now repeats."""
        steps = (it for it in list(self.open) if it.is_retrying)
        return ask.lacks_context and any(it.asked < ask.asked < it.began for it in steps)

    def is_left_running(self, name: str) -> bool:
        """Return whether a failed try may have left an ask with this name, which has not ended."""
        return any(it.name == name and self._may_be_of_earlier_try(it) for it in list(self.open))

    def look_up(self, ask: Ask) -> None:
        """Give an ask its stored outcome, or else the number of its earlier tries."""
        outcome = self._outcome_of(ask.names, ask.nth)
        while outcome and outcome.outer and self._outcome_of(outcome.outer[:1], outcome.outer[1]):
            ask.nth += 1
            outcome = self._outcome_of(ask.names, ask.nth)
        ask.outcome = outcome
        if outcome:
            if outcome.kind not in (ask.kind, FAILURE, CANCELLATION):
                raise FatalJobError(
                    f"{ask.name!r} was a {outcome.kind} before, and is a {ask.kind} now"
                )
            ask.has_begun = True
            self._last_asked = max(self._last_asked, outcome.number)
            self.unused.pop(outcome.name, None)
            for each in self._skippable.pop(_mark_of(outcome).group, ()):
                self.unused.pop(each, None)
        elif self._retried or self._cut_off:
            failed = max(self._retried.get((it, ask.nth), 0) for it in ask.names)
            # The beginning of a try is not stored. So the first new steps of a run count as the
            # steps that were running when the runs before were cut off.
            ask.tries = failed + self._cut_off
            ask.is_retrying = ask.has_begun = failed > 0
        self.unused.pop(ask.name, None)
        self.unresumed.difference_update(ask.names)

    def duplicate(self, name: str) -> FatalJobError:
        """Return the error for a name that is used twice."""
        return FatalJobError(
            f"the task {self._task} has two steps with the name {name!r}. Each step, sleep "
            'and wait needs its own: in a loop, write f"page-{number}"'
        )

    def add(self, of: Ask, ending: bytes | BaseException, number: int) -> Step:
        """Record the outcome of a new step, which is an encoded result or an error. Return it."""
        now = time.monotonic()
        # Steps that overlap in time, including an inner step and its outer step, may come in
        # another order in a later run. So they are stored as optional, unless they belong to a
        # group of steps that were asked for together.
        overlaps = len(self.open) > 1 or any(it.ended > of.began for it in self.failed[-1:])
        is_optional = of.within is not None or (overlaps and of.group is None)
        facts = number, now - of.started, is_optional, of.former_name
        if isinstance(ending, bytes):
            step = Step(of.name, of.kind, ending, *facts, note=self._note(of, overlaps=overlaps))
        elif isinstance(ending, asyncio.CancelledError):
            seconds = b"%f" % (now - self._started)
            step = Step(of.name, CANCELLATION, seconds, *facts, of.nth, tries=of.tries + 1)
        else:
            note = failures.line(ending)
            step = Step(of.name, FAILURE, failures.dump(ending), *facts, of.nth, note, of.tries + 1)
        if of.within and step.nth is not None:
            step = step._replace(outer=(of.within.name, of.within.nth))
        of.outcome = self._outcomes[step.key] = step
        of.is_new = True
        self._cut_off = 0
        self.unsent.append(step)
        return step

    def add_failed_try(self, of: Ask, error: BaseException) -> None:
        """Record that a try has failed, and that another one follows."""
        of.tries += 1
        of.is_retrying = True
        self._cut_off = 0
        traceback = failures.user_traceback(error).encode()
        seconds = time.monotonic() - of.started
        step = Step(of.name, RETRY, traceback, next(self.numbers), seconds, True, of.former_name)
        self._retried[of.name, of.nth] = of.tries
        self.unsent.append(step._replace(nth=of.nth, note=failures.line(error), tries=of.tries))

    def begin_work(self, of: Ask) -> None:
        """Note that a try or a wait begins. Earlier cancellations have reached their steps by now.

        The queue must learn of a step that may be a reaction to a failure, since `retry` then keeps
        that failure.
        """
        of.began = next(self._ticks)
        if of.is_retrying or of.is_deadline:
            return
        self._last_beginning = of.began
        # After `cancel()`, the task may ask for a step before the cancellation has arrived.
        seen = (it for it in self.failed[:] if it.ended < of.asked or it.is_cancelled)
        number = max((it.outcome.number for it in seen if it.outcome), default=-1)
        if number > self._followed:
            # In this order, another thread that skips the record still stores it before its step.
            self.unsent.append(Step(of.name, BEGINNING, b"", number))
            self._followed = number

    def group_of(self, new: Ask) -> str | None:
        """Return the group for a new ask: the group of the other open asks, or a new group.

        Return None if another open ask has already begun, because the two were not made together.
        """
        others = [it for it in list(self.open) if it is not new]
        if new.is_retrying or any(it.has_begun or it.began > it.asked for it in others):
            return None
        return next((it.group for it in others if it.group), f"{self.last_stored}.{new.asked}")

    def unfinished_parts(self) -> list[Step]:
        """Return the stored results of inner steps whose outer step may still have to run again."""
        later = (it for it in self.stored if it.number > self._last_asked)
        return [it for it in later if _mark_of(it).label == INNER]

    def skipped(self) -> list[Step]:
        """Return the stored outcomes that a complete run asks for, but this run has not."""
        asked = {it.outcome.key for it in list(self._asks) if it.outcome}
        left = (it for it in self.stored if it.key not in asked)
        return [it for it in left if it.name in self.unused or _mark_of(it).is_outermost]

    def saved_seconds(self) -> float:
        """Return how long the replayed steps took originally. This run is faster by that time."""
        replayed = [it.outcome for it in list(self._asks) if it.outcome and not it.is_new]
        return sum(it.seconds for it in replayed if it.kind in (STEP, FAILURE))

    def culprits(self, error: BaseException) -> list[Ask]:
        """Return the steps and waits whose outcomes have caused an exception."""
        causes = failures.causes(error)
        return [it for it in list(self._asks) if it.outcome and id(it.error) in causes]

    def parts_of(self, step: Ask) -> list[Ask]:
        """Return the inner steps of the latest try of a step, at any depth."""
        return [it for it in list(self._asks) if it.asked > step.began and it.is_inside(step)]

    def is_unanswered(self, ask: Ask) -> bool:
        """Return whether an ask has ended in this run, and no step has begun since."""
        return ask.is_new and ask.ended > self._last_beginning

    def withdraw(self, step: Step) -> None:
        """Forget a result that the queue has refused."""
        del self._outcomes[step.key]

    def give_up(self, name: str, nth: int) -> None:
        """Record that later tries and runs must ignore an ask, such as one of a losing branch.

        If the ask waits or pauses, the queue stops waiting for it.
        """
        self._outcomes.pop((name, nth), None)
        self._retried.pop((name, nth), None)
        self.given_up.add(name)
        number = next(self.numbers)
        step = Step(name, CANCELLATION, b"0", number, is_optional=True, nth=nth)
        self.unsent.append(step._replace(note=RACE_OVER))

    def free_names(self, step: Ask) -> None:
        """Let the next try of a step ask for its inner steps again, which replays them."""
        for each in self.parts_of(step):
            for name in each.names:
                self._holders[name] = [it for it in self._holders[name] if it is not each]

    def end(self, of: Ask, error: BaseException | None) -> None:
        """Note that the task now gets the result or the exception of an ask."""
        of.ended = next(self._ticks)
        of.error = error
        if not of.is_late:
            self.last_end = of.ended
        self.open.discard(of)
        if of.outcome is not None and of.has_failed:
            self.failed.append(of)

    def _holder_of(self, name: str) -> Ask | None:
        """Return the latest ask with a name. The next try of a time-out gets all its names anew."""
        holders = reversed(self._holders.get(name, ()))
        return next((it for it in holders if not (it.branch and it.branch.has_lost)), None)

    def _outcome_of(self, names: tuple[str, ...], nth: int) -> Step | None:
        """Return the failure of that use of a name, or else the result of the name."""
        keys: list[StepKey] = [*((it, nth) for it in names), *names]
        return next(filter(None, map(self._outcomes.get, keys)), None)

    def _note(self, of: Ask, *, overlaps: bool) -> str | None:
        if of.within:
            return INNER
        if of.branch or (of.lacks_context and overlaps):
            return None
        if of.group and any(it.group == of.group and it is not of for it in list(self._asks)):
            return f"{BESIDE if overlaps else OUTERMOST} {of.group}"
        return OUTERMOST

    def _load(self, step: Step) -> None:
        self.last_stored = max(self.last_stored, step.number)
        if step.is_given_up:
            self.given_up.add(step.name)
            return
        if step.kind == RETRY:
            self._retried[step.name, step.nth or 0] = step.tries
            return
        self.stored.append(step)
        if (mark := _mark_of(step)).label == BESIDE:
            self._skippable.setdefault(mark.group, []).append(step.name)
        self._outcomes[step.key] = step
        # A worker with older code still asks for a renamed step by its former name.
        if step.former_name is not None:
            self._outcomes[step._replace(name=step.former_name).key] = step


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
