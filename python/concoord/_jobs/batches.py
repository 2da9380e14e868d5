"""Recognizes later steps that are only the next items of a *batch*, and don't react to a failure.

A batch runs the same code for several items:

    for order in orders:
        try:
            job.step(f"ship {order}", ship, order)
        except ConnectionError as error:
            errors.append(error)

If `ship 1` fails, `ship 2` begins only afterwards, as a refund would. A trial replay can't tell the
difference, because holding `ship 1` stops the loop. The same is true for threads or asyncio tasks
that wait for one lock.

So this module compares code. A later step starts a new item if the task had already asked for a
step with the same call stack and the same function before the failure, or if a `for` loop repeats
the failed call. The steps that follow in that loop, or in the item's own thread or asyncio task,
belong to the batch, too.

This guess is used only for a task that is strict by its own option. A strict queue treats the next
item as a reaction.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord._jobs import call_stacks
from concoord.object._jobterms import SLEEP

if TYPE_CHECKING:
    from concoord._jobs.ledger import Asker, Ledger, Try

Work = tuple[call_stacks.CallStack, object]
"""The code of a step: the call stack that asks for the step, and the identity of its function."""


class Batches:
    """Facts about the steps of one run, computed once for the `Batch` of each failure."""

    def __init__(self, ledger: Ledger) -> None:
        """Record when each step's code was first asked for, and when that code first failed."""
        tries = ledger.tries[::-1]
        seen = (it for it in ledger.failed[::-1] if not it.is_hidden)
        self._first_asks = {_work_of(it): it.asked for it in tries}
        self._first_failures = {_work_of(it): it.ended for it in seen}
        self.first_steps = set({it.asker: it for it in tries}.values())
        """The first step that each thread or asyncio task asked for."""

    def is_usual(self, step: Try, failure: Try) -> bool:
        """Return whether the task asked for the code of `step` before the code of `failure` failed.

        Such code also runs when nothing has failed, so it is probably not a compensation.
        """
        first_failure = self._first_failures.get(_work_of(failure), failure.ended)
        return self._first_asks.get(_work_of(step), step.asked) < first_failure


class Batch:
    """Finds the later items of the batch to which one failed step may belong.

    A batch runs the same code for several items, in a loop or under one lock.
    """

    def __init__(self, failure: Try, batches: Batches) -> None:
        """Find the innermost loop around the failed step."""
        self._failure = failure
        self._batches = batches
        self._loop = call_stacks.loop_around(failure.stack, failure.stack)
        self._continued_loops: set[call_stacks.Loop] = set()
        """The loops that have gone on to another item after the failure."""
        self._items: dict[Asker, Try] = {}
        """For each thread or asyncio task that works on a later item: the item's first step."""

    def item_of(self, step: Try) -> Try | None:
        """Return the first step of the item to which `step` belongs, or None if there is none.

        In a loop, each step counts as its own item. Pass the steps in the order in which the task
        asked for them.
        """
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
        """Return whether a step repeats the batch's code for another item."""
        failure = self._failure
        # A step of another thread or asyncio task may have been started by the failure's handler.
        # So that step counts only if its code is at or before the failed call.
        is_comparable = step.asker == failure.asker or call_stacks.is_up_to(
            step.stack, failure.stack
        )
        if is_comparable and self._batches.is_usual(step, failure):
            return True
        # The same call with another function counts only in a `for` loop or a comprehension. In a
        # `while` loop it is probably a state machine, whose next state may be a refund.
        return step.stack == failure.stack and self._loop is not None and self._loop.has_items


def _work_of(step: Try) -> Work:
    return step.stack, step.function
