"""Tracks work that goes on although the task no longer waits for it.

A *loser* is a branch of a race that another branch has won. A loser's running step can't be undone,
so the job waits for that step before it goes on. The job also waits for the thread of a step that
was cancelled inside `asyncio.to_thread`, since a cancellation does not stop that thread.
"""

from __future__ import annotations

import asyncio
import inspect
import types
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Generator

    from concoord._jobs.run.ledger import Ask
    from concoord._jobs.run.step_threads import StepThreads


class Losers:
    """The steps and threads of one run that may outlive their race or their cancellation."""

    def __init__(self) -> None:
        """Start with no work."""
        self.steps: set[Ask] = set()
        """All steps whose functions are running, or are about to run."""
        self.threads: list[StepThreads] = []
        """The threads of the branches that have lost. The worker interrupts them when it stops."""
        self._futures: list[tuple[str, asyncio.Future[Any]]] = []
        """The calls of `asyncio.to_thread` in which steps were cancelled, with the steps' names."""

    @property
    def are_working(self) -> bool:
        """Whether a loser or a cancelled step still has a running step, or a running thread."""
        if any(it.is_abandoned for it in self.steps.copy()):
            return True
        return not all(it.done() for _, it in self._futures)

    def running_names(self) -> set[str]:
        """Return the names of all steps whose functions or threads are still running."""
        in_threads = {name for name, it in self._futures[:] if not it.done()}
        return in_threads | {it.name for it in self.steps.copy() if it.has_begun}

    def watch(self, name: str, work: Awaitable[Any]) -> Awaitable[Any]:
        """Return an awaitable for the work of a step that notes a thread which outlives it."""
        return _drive(name, work, self._futures) if inspect.iscoroutine(work) else work


@types.coroutine
def _drive(
    name: str, work: Coroutine[Any, Any, Any], outliving: list[tuple[str, asyncio.Future[Any]]]
) -> Generator[Any, Any, Any]:
    """Do `await work`, but keep the future of `asyncio.to_thread` pending until its thread ends.

    A cancellation still reaches `work` at once. If it ends `work`, the future goes to `outliving`.
    """
    left: list[asyncio.Future[Any]] = []
    resume: Callable[[Any], Any] = work.send
    value: Any = None
    try:
        while True:
            awaited = resume(value)
            is_thread = asyncio.isfuture(awaited) and _is_in_to_thread(work)
            resume, value = work.send, None
            try:
                if is_thread:
                    yield from asyncio.wait([awaited]).__await__()
                else:
                    value = yield awaited
            except BaseException as error:
                resume, value = work.throw, error
                if is_thread:
                    awaited.add_done_callback(_ignore_outcome)
                    left.append(awaited)
    except StopIteration as end:
        return end.value
    except asyncio.CancelledError:
        outliving += [(name, it) for it in left]
        left.clear()
        raise
    finally:
        for each in left:
            each.cancel()


def _is_in_to_thread(work: Any) -> bool:
    while inspect.iscoroutine(work.cr_await):
        work = work.cr_await
    return work.cr_code is asyncio.to_thread.__code__


def _ignore_outcome(future: asyncio.Future[Any]) -> None:
    """Keep asyncio from logging an exception that nobody has retrieved."""
    if not future.cancelled():
        future.exception()
