"""Tracks which thread or asyncio task asks for each step, and inside which outer step.

A *scope* is one call of the task, of a step's function, of a branch of a race, or of a function in
a `ThreadPoolExecutor`. The thread or asyncio task that makes the call is the scope's *owner*; work
in a pool has no owner. The asyncio tasks that are created during the call belong to the same scope.
An *asker* is a thread or an asyncio task together with its current scope.

    async def task(job):                   # scope 1
        await job.step("a", outer, job)    # asked for by the owner of scope 1
        await asyncio.gather(job.step("b", f))  # by another asyncio task of scope 1

    async def outer(job):                  # scope 2, within the step "a"
        await job.step("inner", f)

A context variable holds the current scope. A *plain thread*, which the task starts with
`threading.Thread`, does not inherit that variable, so its scope is guessed from when it started.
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
    """Finds the scope of the code that asks for a step, in one run."""

    def __init__(self) -> None:
        """Start with no running step."""
        self._outside = Scope(None)
        """The scope of the plain threads that belong to no step.

        A plain thread is a thread that the task starts with `threading.Thread`.
        """
        self._inside = self._outside
        """The scope of the plain threads that started during the current outermost step.

        A plain thread is a thread that the task starts with `threading.Thread`.
        """
        self._older: set[threading.Thread] = set()
        """The threads that already existed when that step began."""
        self._starters: dict[Asker, call_stacks.CallStack] = {}

    def asker(self) -> Asker:
        """Return the calling thread or asyncio task, with its scope."""
        # A thread that was started with `threading.Thread` has no scope in its context. It counts
        # as a part of the running step unless the thread is older than that step.
        is_older = threading.current_thread() in self._older
        return Asker(
            _current.get() or (self._outside if is_older else self._inside),
            current_thread_or_task(),
        )

    def starter_of(self, caller: Asker) -> call_stacks.CallStack:
        """Return the call stack of the code that started `caller`. It is empty if unknown.

        For a child asyncio task, this is where the scope's owner is suspended when the child first
        asks.
        """
        owner = caller.scope.owner
        if not isinstance(owner, asyncio.Task) or caller.is_owner:
            return caller.scope.stack
        if caller not in self._starters:
            self._starters[caller] = call_stacks.of_waiting(owner)
        return self._starters[caller]

    @property
    def enclosing_step(self) -> Try | None:
        """The step whose function the calling code is in, if any."""
        return self.asker().scope.within

    @contextlib.contextmanager
    def calling(self, step: Try) -> Iterator[None]:
        """Give the function of a step its own scope, during a block.

        If the task's own thread runs an outermost step, the plain threads that start during the
        block count as a part of that step.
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
    """Run a block in a new scope that the caller owns. `within` is the enclosing step, if any."""
    return following(Scope(within, current_thread_or_task()))


@contextlib.contextmanager
def following(scope: Scope) -> Iterator[None]:
    """Run a block in the given scope."""
    outer = _current.set(scope)
    try:
        yield
    finally:
        _current.reset(outer)


def current_thread_or_task() -> object:
    """Return the caller's asyncio task, or its thread if no event loop runs there."""
    with contextlib.suppress(RuntimeError):  # this thread has no event loop
        return asyncio.current_task()
    return threading.current_thread()
