"""Tracks work that goes on although the task no longer waits for it.

A *loser* is a branch of a race that another branch has won. A loser's running step can't be undone,
so the job waits for that step before it goes on. A step that asyncio has cancelled may also have
left a thread running, as with `asyncio.to_thread`. The job gets a warning about that thread.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from concurrent.futures import Future

    from concoord._jobs.ledger import Try
    from concoord._jobs.step_threads import StepThreads


class Losers:
    """The steps and the pool work of one run that may outlive their race or their cancellation."""

    def __init__(self) -> None:
        """Start with no work."""
        self.steps: set[Try] = set()
        """All steps whose functions are running, or are about to run."""
        self.threads: list[StepThreads] = []
        """The threads of the branches that have lost. The worker interrupts them when it stops."""
        self.cancelled: dict[Try, list[Future[Any]]] = {}
        """The cancelled steps with their work in pools, until `take_warnings` is called."""
        self._futures: dict[Future[Any], Try] = {}
        """The unfinished work in pools, with the step that submitted it."""
        self._last: dict[Try, Future[Any]] = {}
        """The latest work that each running step has submitted, even if that work has finished."""

    def add_future(self, future: Future[Any], step: Try) -> None:
        """Note that a step has submitted work to a pool.

        Cancelling the step won't stop running work.
        """
        self._futures[future] = step
        future.add_done_callback(self._futures.pop)
        if step in self.steps:
            self._last[step] = future

    def cancel(self, step: Try) -> None:
        """Note that the task has cancelled a step.

        The step's latest pool work is recorded even if it has finished, because it may have
        succeeded just before the cancellation.
        """
        running = [future for future, it in self._futures.copy().items() if it is step]
        if last := self._last.get(step):
            self.cancelled[step] = [*running, last]

    def cancel_all(self) -> None:
        """Note that the steps that have outlived the task are about to be cancelled."""
        for each in self.steps.copy():
            if each.branch is None or not each.branch.has_lost:
                self.cancel(each)

    def forget(self, step: Try) -> None:
        """Note that a step has ended."""
        self._last.pop(step, None)

    def take_warnings(self) -> list[str]:
        """Return a warning for each cancelled step whose thread still runs or has succeeded.

        The cancelled steps are then forgotten, so each is reported once.
        """
        texts = []
        while self.cancelled:
            step, futures = self.cancelled.popitem()
            if not all(it.done() for it in futures):
                texts.append(f"the step {step.name!r} was cancelled, but its thread still runs")
            elif any(not it.cancelled() and it.exception() is None for it in futures):
                texts.append(f"the step {step.name!r} was cancelled, but its thread has succeeded")
        return texts

    @property
    def are_working(self) -> bool:
        """Whether a branch that has lost its race still has a running step, or work in a pool."""
        cancelled = [it for it in self._futures.copy().values() if it.outcome is None]
        return any(it.branch.has_lost for it in (*self.steps.copy(), *cancelled) if it.branch)
