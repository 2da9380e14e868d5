"""Finds the steps that follow a failed one as further items of its *batch*.

They begin only after it has ended, as a reaction would. But they are the same code for other items:
in later turns of a loop, or in siblings that have queued behind it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord._jobs import call_stacks
from concoord.object._jobterms import SLEEP

if TYPE_CHECKING:
    from concoord._jobs.ledger import Asker, Ledger, Try

Work = tuple[call_stacks.CallStack, object]
"""Where a step is asked for, and its function."""


class Batches:
    """What the batches of one run have in common."""

    def __init__(self, ledger: Ledger) -> None:
        """Note what has come first."""
        tries = ledger.tries[::-1]
        seen = (it for it in ledger.failed[::-1] if not it.is_hidden)
        self._first_asks = {_work_of(it): it.asked for it in tries}
        self._first_failures = {_work_of(it): it.ended for it in seen}
        self.first_steps = set({it.asker: it for it in tries}.values())

    def is_usual(self, step: Try, failure: Try) -> bool:
        """Return whether the task had asked for such a step before any had failed like this one."""
        first_failure = self._first_failures.get(_work_of(failure), failure.ended)
        return self._first_asks.get(_work_of(step), step.asked) < first_failure


class Batch:
    """That of one failure."""

    def __init__(self, failure: Try, batches: Batches) -> None:
        """Begin at the failure."""
        self._failure = failure
        self._batches = batches
        self._loop = call_stacks.loop_around(failure.stack, failure.stack)
        self._continued_loops: set[call_stacks.Loop] = set()
        """The loops that have gone on to another item."""
        self._items: dict[Asker, Try] = {}
        """The threads and asyncio tasks that work on one, with their first steps."""

    def item_of(self, step: Try) -> Try | None:
        """Return the first step of its item, if it has one. Pass the later steps in their order."""
        if step.asker in self._items:
            return self._items[step.asker]
        if self._repeats(step):
            if loop := call_stacks.loop_around(self._failure.stack, step.stack):
                self._continued_loops.add(loop)
            if step in self._batches.first_steps and not step.asker.is_owner:
                self._items[step.asker] = step
            return step
        is_pause = step.kind == SLEEP and self._loop is not None and self._loop.has(step.stack)
        return step if is_pause or any(it.has(step.stack) for it in self._continued_loops) else None

    def _repeats(self, step: Try) -> bool:
        failure = self._failure
        # Another thread or task does not show whether a handler of the failure has started it.
        is_comparable = step.asker == failure.asker or call_stacks.is_up_to(
            step.stack, failure.stack
        )
        if is_comparable and self._batches.is_usual(step, failure):
            return True
        # A `while` loop that calls other functions is rather a state machine.
        return step.stack == failure.stack and self._loop is not None and self._loop.has_items


def _work_of(step: Try) -> Work:
    return step.stack, step.function
