"""What cancelled steps, and the branches of a race that is over, still do."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from concurrent.futures import Future

    from concoord._jobs.ledger import Try
    from concoord._jobs.step_threads import StepThreads


class Losers:
    """The work of one run that a race or a cancellation may leave behind."""

    def __init__(self) -> None:
        """Begin with none."""
        self.steps: set[Try] = set()
        """The steps whose functions run, or are about to."""
        self.threads: list[StepThreads] = []
        """Those of the branches that have lost."""
        self.cancelled: dict[Try, list[Future[Any]]] = {}
        """The steps that the task has cancelled, with their work in pools, until that is judged."""
        self._futures: dict[Future[Any], Try] = {}
        self._last: dict[Try, Future[Any]] = {}

    def add_future(self, future: Future[Any], step: Try) -> None:
        """Note what a step has given to a pool. A cancellation does not end that."""
        self._futures[future] = step
        future.add_done_callback(self._futures.pop)
        if step in self.steps:
            self._last[step] = future

    def cancel(self, step: Try) -> None:
        """Note that the task has cancelled a step. Its last thread may just have ended."""
        running = [future for future, it in self._futures.copy().items() if it is step]
        if last := self._last.get(step):
            self.cancelled[step] = [*running, last]

    def cancel_all(self) -> None:
        """Note that the steps which have outlived their task are about to be cancelled."""
        for each in self.steps.copy():
            if each.branch is None or not each.branch.has_lost:
                self.cancel(each)

    def forget(self, step: Try) -> None:
        """Note that a step has ended."""
        self._last.pop(step, None)

    def take_warnings(self) -> list[str]:
        """Stop following the cancelled steps. Name those that have, or may have, an effect."""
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
        """Whether a step of a loser may still have an effect."""
        cancelled = [it for it in self._futures.copy().values() if it.outcome is None]
        return any(it.branch.has_lost for it in (*self.steps.copy(), *cancelled) if it.branch)
