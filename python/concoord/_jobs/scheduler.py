"""What a run does differently in a thread and in an event loop.

The coroutines of `ThreadScheduler` never suspend, so `finish` runs them.

In a loop, a task may have *branches*: further asyncio tasks, as in `gather`. Which of their steps
ends first can decide its way. So each outcome has a number, and the task gets them in that order,
one at a time, whether they are new or stored.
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
"""In so many turns of the loop, an outcome has passed through `gather`, `wait` and the like."""


class _ThreadLock:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.locked = self._lock.locked

    async def __aenter__(self) -> None:
        self._lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()


class ThreadScheduler:
    """Blocks its thread, and keeps no order among threads."""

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
    """Lets the branches of a task take turns."""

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
        """Hold back all greater numbers during a block."""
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
        """Wait until a ticket is the first, and the task has reacted to those before it."""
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
        """Return whether the caller is a branch."""
        return asyncio.current_task() is not self.main

    def is_awaited(self) -> bool:
        """Return whether anything waits for the caller. Nothing does for the loser of a race."""
        # asyncio has no public way to ask that.
        return not self.is_in_child() or bool(getattr(asyncio.current_task(), "_callbacks", True))

    def cancel(self) -> None:
        """Cancel the task and its branches. Their `finally` blocks are not interrupted again."""
        if self.main and not self._is_cancelled:
            self._is_cancelled = True
            for each in self.main, *self._children:
                each.cancel()
