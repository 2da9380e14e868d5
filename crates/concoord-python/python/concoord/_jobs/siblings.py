"""The siblings that a strict task may have left behind when it reacts to the failure of a child.

`gather` and pools let them run on. They can't be stopped like the losers of a race, since the task
may still await them. So one that is running, or comes later, gives a warning.
"""

from __future__ import annotations

import asyncio
import threading
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._jobs.ledger import Role
from concoord.object._jobterms import STEP

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from concoord._jobs.ledger import Asker, Try


class Reaction(NamedTuple):
    """The first step of a thread or an asyncio task after the failure of a child."""

    step: Try
    failure: Try
    threads: frozenset[threading.Thread]
    """Those that existed then."""
    first_asks: Mapping[Asker, int] | None
    """Set if it is in new work, which looks like a sibling that has not asked for a step yet."""

    def is_beside(self, other: Try) -> bool:
        """Return whether a step belongs to work that was started before the reaction."""
        step = self.step
        if other.kind != STEP or other.within is not step.within or not step.races <= other.races:
            return False
        if other.asker in step.ancestry or (other.asker.is_owner and other.branch is step.branch):
            return False
        if self.first_asks is not None:
            own = (it for it in other.ancestry if it not in step.ancestry)
            return any(self.first_asks.get(it, other.asked) < self.failure.ended for it in own)
        if step.asker in other.ancestry:
            return other.ancestry[step.asker] < step.asked
        if other.asker.strand.owner is None and not other.asker.strand.is_pooled:
            # A plain thread inherits no ancestry.
            return other.asker.runner in self.threads
        # If the child has that ancestor, its siblings have it, too.
        return step.asker.is_owner or step.asker not in self.failure.ancestry

    def warning(self, sibling: Try) -> str:
        """Return what the job shows if a sibling goes on."""
        return (
            f"the step {sibling.name!r} has gone on although the task had turned to "
            f"{self.step.name!r} after the failure of {self.failure.name!r}. Let parallel steps "
            "end before a compensation: use gather with return_exceptions=True, or leave the "
            "block of the pool"
        )


class Siblings:
    """The reactions of one run."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        """Begin with none. `warn` shows a text at the job."""
        self._warn = warn
        self._reported: set[Try] = set()
        self.reactions: dict[Try, Reaction] = {}
        self._first_asks: dict[Asker, int] = {}
        self._latest: dict[Asker, Try] = {}
        self._answered: set[tuple[Asker, Try]] = set()

    def note(self, step: Try, failed: list[Try]) -> Reaction | None:
        """Note that a step was asked for, whether it is new or stored. Return it if it reacts."""
        self._first_asks.setdefault(step.asker, step.asked)
        self._latest[step.asker] = step
        if step.kind != STEP or step.role is Role.IMPLIED:
            return None
        causes = [it for it in failed if self._may_react(step, it)]
        if not causes:
            return None
        self._answered.update((step.asker, it) for it in causes)
        is_new_work = not step.asker.is_owner and causes[0] not in step.handles
        first_asks = self._first_asks if is_new_work else None
        threads = frozenset(threading.enumerate())
        self.reactions[step] = Reaction(step, causes[0], threads, first_asks)
        return self.reactions[step]

    def warn_of(self, step: Try) -> bool:
        """Warn if a new step begins beside a reaction. Return whether it does."""
        found = [it for it in self.reactions.copy().values() if it.is_beside(step)]
        for each in found[:1]:
            self.warn(each, step)
        return bool(found)

    def warn(self, reaction: Reaction, sibling: Try) -> None:
        """Name the first sibling for each failure, so that other warnings still have room."""
        if reaction.failure not in self._reported:
            self._reported.add(reaction.failure)
            self._warn(reaction.warning(sibling))

    def _may_react(self, step: Try, failure: Try) -> bool:
        if failure.asker == step.asker or (step.asker, failure) in self._answered:
            return False
        if failure.within is not step.within or failure.branch is not step.branch:
            return False
        if failure in step.handles:
            return True
        # The task may have noted it in a variable, unless the child has dealt with it.
        is_left = self._latest.get(failure.asker) is failure and not failure.is_hidden
        if not is_left or isinstance(failure.error, asyncio.CancelledError):
            return False
        if step.asker.is_owner:
            return True
        # A handler may give its steps to `gather` or a pool.
        is_first = self._first_asks[step.asker] == step.asked
        if not is_first or _ancestors(step) != _ancestors(failure):
            return False
        strand = step.asker.strand
        return strand.handled is failure.error or _is_caught_by(strand.owner, failure)


def _ancestors(step: Try) -> dict[Asker, int]:
    return {asker: asked for asker, asked in step.ancestry.items() if asker != step.asker}


def _is_caught_by(owner: object, failure: Try) -> bool:
    """Return whether an asyncio task is still in the function that has caught the exception."""
    caught = failure.error.__traceback__ if failure.error else None
    awaited: Any = owner.get_coro() if isinstance(owner, asyncio.Task) else None
    while caught and hasattr(awaited, "cr_frame"):
        if awaited.cr_frame is caught.tb_frame:
            return True
        awaited = awaited.cr_await
    return False
