"""Ends the threads that work for a job when its worker stops.

These are the threads of its task and branches, and those of each `ThreadPoolExecutor` while they
run what the job has submitted. `asyncio.to_thread` and `sync_to_async` use such pools.

A thread gets `JobInterrupted` at its next line of Python. One that is blocked can't be ended, but
neither its pool nor the exit of the process waits for it. Python has no public way to do any of it.
"""

# ruff: noqa: SLF001 - the functions of this module use private methods of `StepThreads`

from __future__ import annotations

import contextlib
import contextvars
import functools
import threading
import weakref
from typing import TYPE_CHECKING, Any

from concoord._jobs import patches
from concoord.exception import JobInterrupted

if TYPE_CHECKING:
    from collections.abc import Iterator
    from concurrent.futures import Future, ThreadPoolExecutor

    from concoord._jobs.patches import HandOver, Submit, Work

_current: contextvars.ContextVar[StepThreads | None] = contextvars.ContextVar("of", default=None)


class StepThreads:
    """The threads of one run, or of a branch of it."""

    def __init__(self, hand_over: HandOver) -> None:
        """Begin with none. `hand_over` submits work for a pool, and so can follow it."""
        self._hand_over = hand_over
        self._parts: weakref.WeakSet[StepThreads] = weakref.WeakSet()
        self._lock = threading.RLock()
        self._busy: dict[threading.Thread, ThreadPoolExecutor | None] = {}
        self._submitted: weakref.WeakSet[Future[Any]] = weakref.WeakSet()
        self._is_ended = False

    def new_part(self, hand_over: HandOver | None = None) -> StepThreads:
        """Return threads that end with these, but can also end alone."""
        part = StepThreads(hand_over or self._hand_over)
        with self._lock:
            part._is_ended = self._is_ended
            self._parts.add(part)
        return part

    @contextlib.contextmanager
    def owning(self) -> Iterator[None]:
        """Let the work that begins during a block belong to this run."""
        outer = _current.set(self)
        try:
            yield
        finally:
            _current.reset(outer)

    def end(self) -> None:
        """Interrupt the threads, and drop what waits for one."""
        with self._lock:
            if self._is_ended:
                return
            self._is_ended = True
            waiting = list(self._submitted)
            for thread, pool in self._busy.items():
                _raise_in(thread, JobInterrupted)
                if pool is not None:
                    patches.abandon(thread)
            parts = list(self._parts)
        for part in parts:
            part.end()
        for future in waiting:
            future.cancel()

    @contextlib.contextmanager
    def _using_thread(self, pool: ThreadPoolExecutor | None) -> Iterator[None]:
        thread = threading.current_thread()
        if thread in self._busy:
            yield
            return
        try:
            with self._lock:
                if self._is_ended:
                    raise JobInterrupted("the worker has stopped")
                self._busy[thread] = pool
            yield
        finally:
            with self._lock:
                self._busy.pop(thread, None)
                if self._is_ended:
                    # The thread may go on to work that is not of this job.
                    _raise_in(thread, None)
                    patches.take_back(thread)

    def _submit(self, pool: ThreadPoolExecutor, submit: Submit, work: Work) -> Future[Any]:
        def owned() -> Any:
            with self.owning(), self._using_thread(pool):
                return work()

        # Libraries still submit while they clean up after a cancellation.
        if self._is_ended:
            return submit(work)
        future = self._hand_over(pool, submit, owned)
        with self._lock:
            self._submitted.add(future)
        return future


def stoppable() -> contextlib.AbstractContextManager[None]:
    """Let a worker that stops interrupt this thread during a block."""
    threads = _current.get()
    return threads._using_thread(None) if threads else contextlib.nullcontext()


@functools.cache
def watch_pools() -> None:
    """From now on, track the work that jobs submit to thread pools. Other work is not affected."""
    patches.patch_thread_pools(_find_hand_over)


def _find_hand_over() -> HandOver | None:
    threads = _current.get()
    return threads._submit if threads else None


def _raise_in(thread: threading.Thread, error: type[BaseException] | None) -> None:
    """Let a thread raise an exception, or with None withdraw that."""
    try:
        import ctypes
    except ImportError:  # Python can be built without it
        return
    pending = None if error is None else ctypes.py_object(error)
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident or 0), pending)
