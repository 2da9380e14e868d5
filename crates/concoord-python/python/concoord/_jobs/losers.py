"""What the branches of races still do when their race is over."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from concurrent.futures import Future

    from concoord._jobs.ledger import Try
    from concoord._jobs.step_threads import StepThreads


class Losers:
    """The work of one run that a race may leave behind."""

    def __init__(self) -> None:
        """Begin with none."""
        self.steps: set[Try] = set()
        """The steps whose functions run, or are about to."""
        self.threads: list[StepThreads] = []
        """Those of the branches that have lost."""
        self._futures: dict[Future[Any], Try] = {}

    def add_future(self, future: Future[Any], step: Try) -> None:
        """Note what a step has given to a pool. A cancellation does not end that."""
        self._futures[future] = step
        future.add_done_callback(self._futures.pop)

    @property
    def are_working(self) -> bool:
        """Whether a step of a loser may still have an effect."""
        cancelled = [it for it in self._futures.copy().values() if it.outcome is None]
        return any(it.branch.has_lost for it in (*self.steps.copy(), *cancelled) if it.branch)
