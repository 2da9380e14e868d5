"""What a run does differently in a thread and in an event loop.

The coroutines of `ThreadScheduler` never suspend, so `blocking.finish` can run them without a loop.

In an event loop, the job's *main task* may start *child tasks*, as `gather` does. Which of their
steps ends first can decide what the code does next, as with `asyncio.wait`. A replay must therefore
deliver the outcomes in their original order. So each outcome has a number, and a step takes a
*ticket* with that number. The step returns only when its ticket is the lowest, and the code has had
time to react to the previous outcome.

For example, if `b` ended before `a` in the first run, a replay of `gather(a, b)` lets `a` wait
until `b` has returned. New outcomes wait for their turn in the same manner.
"""

from __future__ import annotations

import asyncio
import bisect
import contextlib
import threading
import time
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator

SETTLE_TURNS = 16
"""An outcome passes through `gather`, `wait` and the like within this many loop iterations."""


class _ThreadLock:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.locked = self._lock.locked

    async def __aenter__(self) -> None:
        self._lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()


class ThreadScheduler:
    """The scheduler for a task in a thread. It blocks, and does not order the steps of threads."""

    def __init__(self) -> None:
        """Begin a run."""
        self.lock = _ThreadLock()

    async def sleep(self, seconds: float) -> None:
        """Pause."""
        time.sleep(seconds)  # noqa: ASYNC251 - there is no loop

    def ticket(self, number: float) -> contextlib.nullcontext[None]:
        """Do nothing."""
        return contextlib.nullcontext()

    async def turn(self, ticket: Any) -> None:
        """Return at once."""


class LoopScheduler:
    """The scheduler for an asyncio job. It delivers the outcomes of steps in a fixed order."""

    sleep = staticmethod(asyncio.sleep)

    def __init__(self) -> None:
        """Begin a run."""
        self.lock = asyncio.Lock()
        self.main: asyncio.Task[Any] | None = None
        self._children: set[asyncio.Task[Any]] = set()
        self._tickets: list[tuple[float, asyncio.Event]] = []
        self._is_cancelled = False

    @contextlib.contextmanager
    def ticket(self, number: float) -> Iterator[asyncio.Event]:
        """Hold a ticket during a block.

        Meanwhile, tickets with greater numbers don't get their turn.
        """
        if self.is_in_child() and (child := asyncio.current_task()):
            self._children.add(child)
        entry = number, asyncio.Event()
        bisect.insort(self._tickets, entry, key=lambda it: it[0])
        try:
            yield entry[1]
        finally:
            self._tickets.remove(entry)
            if self._tickets:
                self._tickets[0][1].set()

    async def turn(self, ticket: Any) -> None:
        """Wait until a ticket is the lowest, and the code could react to earlier outcomes."""
        turns = 0
        while True:
            if self._tickets[0][1] is not ticket:
                ticket.clear()
                await ticket.wait()
                turns = 0
            elif turns < (SETTLE_TURNS if self._children else 1):
                await asyncio.sleep(0)
                turns += 1
            else:
                return

    def is_in_child(self) -> bool:
        """Return whether the caller is a child task, and not the job's main asyncio task."""
        return asyncio.current_task() is not self.main

    def is_awaited(self) -> bool:
        """Return whether the caller is the main task, or a child task that something waits for.

        Nothing waits for a child that is left over from `asyncio.wait(..., FIRST_COMPLETED)`, for
        example.
        """
        # asyncio has no public way to ask whether a task is awaited.
        return not self.is_in_child() or bool(getattr(asyncio.current_task(), "_callbacks", True))

    def cancel(self) -> None:
        """Cancel the main task, and each child task that has held a ticket.

        A second call does nothing, so the `finally` blocks of these tasks are not cancelled again.
        """
        if self.main and not self._is_cancelled:
            self._is_cancelled = True
            for each in self.main, *self._children:
                each.cancel()
