"""Which part of a task asks for a step.

A *strand* is a call of the task, of a step's function, of a branch of a race, or of a function in a
`ThreadPoolExecutor`. The asyncio tasks that it creates belong to it, too.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import threading
from typing import TYPE_CHECKING

from concoord._jobs import call_stacks
from concoord._jobs.ledger import Asker, Scope

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._jobs.ledger import Try

_current: contextvars.ContextVar[Scope | None] = contextvars.ContextVar("scope", default=None)


class Scopes:
    """Those of one run."""

    def __init__(self) -> None:
        """Begin outside of any step."""
        self._outside = Scope(None)
        self._inside = self._outside
        self._older: set[threading.Thread] = set()
        self._starters: dict[Asker, call_stacks.CallStack] = {}

    def asker(self) -> Asker:
        """Return the caller."""
        # A plain thread inherits no context.
        is_older = threading.current_thread() in self._older
        return Asker(
            _current.get() or (self._outside if is_older else self._inside),
            current_thread_or_task(),
        )

    def starter_of(self, caller: Asker) -> call_stacks.CallStack:
        """Return the site of the code that has started the caller, as far as that is known."""
        owner = caller.scope.owner
        if not isinstance(owner, asyncio.Task) or caller.is_owner:
            return caller.scope.stack
        if caller not in self._starters:
            self._starters[caller] = call_stacks.of_waiting(owner)
        return self._starters[caller]

    @property
    def enclosing_step(self) -> Try | None:
        """The step in whose function the caller is."""
        return self.asker().scope.within

    @contextlib.contextmanager
    def calling(self, step: Try) -> Iterator[None]:
        """Let a block be the function of a step.

        While the thread of the task is in there, new plain threads count as a part of the step.
        """
        is_alone = step.asker.is_owner and isinstance(step.asker.thread_or_task, threading.Thread)
        adopts_threads = is_alone and step.is_outermost
        if adopts_threads:
            self._older = set(threading.enumerate())
            self._inside = Scope(step, is_guessed=True)
        try:
            with owning(step):
                yield
        finally:
            if adopts_threads:
                self._inside = self._outside


def owning(within: Try | None) -> contextlib.AbstractContextManager[None]:
    """Let a block be a new strand, of which the caller is the owner."""
    return following(Scope(within, current_thread_or_task()))


@contextlib.contextmanager
def following(scope: Scope) -> Iterator[None]:
    """Let a block belong to a strand."""
    outer = _current.set(scope)
    try:
        yield
    finally:
        _current.reset(outer)


def current_thread_or_task() -> object:
    """Return the asyncio task of the caller, or else its thread."""
    with contextlib.suppress(RuntimeError):  # this thread has no event loop
        return asyncio.current_task()
    return threading.current_thread()
