"""What one run of a task knows of its steps. It makes no calls.

A step ends with a result, a failure or a cancellation. The last two stay *unsent* until the task
goes on: if they end the attempt instead, the step is simply run again. If they end it after they
were stored, as after a `finally`, `retried_after` names them, and the queue forgets them.
"""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
import time
from typing import TYPE_CHECKING

from concoord._jobs import failures
from concoord.exception import FatalJobError
from concoord.object._jobterms import CANCELLATION, FAILURE, Step, StepKey, check_name

if TYPE_CHECKING:
    from collections.abc import Iterable


@dataclasses.dataclass(eq=False)
class Try:
    """One call of `job.step`, `job.sleep` or the like."""

    name: str
    kind: str
    former_name: str | None
    began: int
    ended: int = 0
    """These two count the beginnings and ends of all tries."""
    nth: int = 0
    """How many tries with this name have failed before."""
    repeats: Try | None = None
    """The last of those, if the task has done no other step since."""
    started: float = dataclasses.field(default_factory=time.monotonic)
    outcome: Step | None = None
    is_new: bool = False
    """Whether the outcome is from this run."""
    error: BaseException | None = None
    is_late: bool = False
    """Whether a time-out has come before its stored outcome was returned."""

    @property
    def names(self) -> tuple[str, ...]:
        """The names under which it may be stored."""
        return (self.name,) if self.former_name is None else (self.name, self.former_name)


class Ledger:
    """The stored outcomes, those of this run, and the tries that are under way."""

    def __init__(self, task: str, stored: Iterable[Step]) -> None:
        """Begin a run."""
        self._task, self._started = task, time.monotonic()
        self._outcomes: dict[StepKey, Step] = {}
        self._latest: dict[str, Try] = {}
        self._failed: list[Try] = []
        self._ticks = itertools.count()
        self._last_beginning = self.last_end = -1
        self.open: set[Try] = set()
        self.unsent: list[Step] = []
        self.unused: dict[str, None] = {}
        """The stored steps that the task must ask for before it begins a new one."""
        self.last_stored = -1
        for step in stored:
            self._outcomes[step.key] = step
            if step.former_name is not None:  # for a worker that has the code from before
                self._outcomes[step._replace(name=step.former_name).key] = step
            if not step.is_optional:
                self.unused[step.name] = None
            self.last_stored = max(self.last_stored, step.number)
        self.numbers = itertools.count(self.last_stored + 1)

    def begin(self, name: str, kind: str, former_name: str | None) -> Try:
        """Reserve the name of a step, and find its outcome if it has one."""
        new = Try(name, kind, former_name, next(self._ticks))
        self._last_beginning = new.began
        for each in new.names:
            check_name("the name of a step", each)
            if each in self._latest and self._latest[each].error is None:
                raise FatalJobError(
                    f"the task {self._task} has two steps with the name {each!r}. Each step, sleep "
                    'and wait needs its own: in a loop, write f"page-{number}"'
                )
        if last := self._latest.get(name):
            new.nth, new.repeats = last.nth + 1, last if last.ended + 1 == new.began else None
        keys: list[StepKey] = [*((it, new.nth) for it in new.names), *new.names]
        new.outcome = next((self._outcomes[it] for it in keys if it in self._outcomes), None)
        if new.outcome:
            if new.outcome.kind not in (kind, FAILURE, CANCELLATION):
                raise FatalJobError(
                    f"{name!r} was a {new.outcome.kind} before, and is a {kind} now"
                )
            self.unused.pop(new.outcome.name, None)
        self._latest.update(dict.fromkeys(new.names, new))
        self.open.add(new)
        return new

    def add(self, of: Try, ending: bytes | BaseException, number: int) -> Step:
        """Note how a new try has ended."""
        now = time.monotonic()
        # Steps at the same time, or one inside another, have no order that all runs must keep.
        overlaps = len(self.open) > 1 or any(it.ended > of.began for it in self._failed[-1:])
        facts = number, now - of.started, overlaps, of.former_name
        if isinstance(ending, bytes):
            step = Step(of.name, of.kind, ending, *facts)
        elif isinstance(ending, asyncio.CancelledError):
            step = Step(of.name, CANCELLATION, b"%f" % (now - self._started), *facts, of.nth)
        else:
            dumped, note = failures.dump(ending), failures.line(ending)
            step = Step(of.name, FAILURE, dumped, *facts, of.nth, note)
        of.outcome = self._outcomes[step.key] = step
        of.is_new = True
        self.unsent.append(step)
        return step

    def begin_work(self, of: Try) -> None:
        """Note that a new try goes on. Earlier cancellations have reached their steps by now."""
        of.began = self._last_beginning = next(self._ticks)

    def withdraw(self, step: Step) -> None:
        """Forget a result that the queue has refused."""
        del self._outcomes[step.key]

    def end(self, of: Try, error: BaseException | None) -> None:
        """Note that the task now sees the end of a try. After an error, its name is free again."""
        of.ended, of.error = next(self._ticks), error
        if not of.is_late:
            self.last_end = of.ended
        self.open.discard(of)
        if error is not None and of.outcome is not None:
            self._failed.append(of)

    def retried_after(self, error: BaseException, *, is_strict: bool) -> list[StepKey]:
        """Return the failures that end the attempt with this error, so their steps run again.

        These are its causes, the steps inside of those, those that were cancelled along with them,
        and the tries that a loop has made just before. A new failure is also retried if no step
        began after it.
        """
        causes = failures.causes(error, is_strict=is_strict)
        culprits = {id(it.error): it for it in self._failed if id(it.error) in causes}.values()
        retried = set()
        for each in reversed(self._failed):
            is_bound = id(each.error) in causes or isinstance(each.error, asyncio.CancelledError)
            if is_bound and any(each.began < it.ended and it.began < each.ended for it in culprits):
                retried.add(each)
            if each in retried and each.repeats:
                retried.add(each.repeats)
        retried.update(it for it in self._failed if it.is_new and it.ended > self._last_beginning)
        outcomes = [it.outcome for it in self._failed if it in retried and it.outcome]
        return [it.key for it in outcomes if it.failed_try is not None]
