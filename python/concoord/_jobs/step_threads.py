"""Interrupts the threads that work for a job when the job's worker stops.

These are the thread of the task, the threads of its race branches, and each thread of a
`ThreadPoolExecutor` while it runs work that the job has submitted. `asyncio.to_thread` and Django's
`sync_to_async` use such pools.

Each thread gets `JobInterrupted` at its next line of Python. Python has no public way to raise an
exception in another thread, so this module uses the C API through `ctypes`. A thread that is
blocked outside of Python code can't be interrupted. If it belongs to a pool, it is abandoned (see
`patches.py`), so that neither the pool nor the exit of the process waits for it.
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
    """The threads that work for one run, or for one part of a run, such as a branch of a race."""

    def __init__(self, hand_over: HandOver) -> None:
        """Start with no threads. Work that the job submits to a pool goes through `hand_over`."""
        self._hand_over = hand_over
        self._parts: weakref.WeakSet[StepThreads] = weakref.WeakSet()
        self._lock = threading.RLock()
        self._busy: dict[threading.Thread, ThreadPoolExecutor | None] = {}
        """The threads that are working for the job now, each with its pool if it has one."""
        self._submitted: weakref.WeakSet[Future[Any]] = weakref.WeakSet()
        self._is_ended = False

    def new_part(self, hand_over: HandOver | None = None) -> StepThreads:
        """Return a new group of threads.

        Ending this group ends the new group, but not the reverse.
        """
        part = StepThreads(hand_over or self._hand_over)
        with self._lock:
            part._is_ended = self._is_ended
            self._parts.add(part)
        return part

    @contextlib.contextmanager
    def owning(self) -> Iterator[None]:
        """During a block, add the work that the caller submits to pools to this group."""
        outer = _current.set(self)
        try:
            yield
        finally:
            _current.reset(outer)

    def end(self) -> None:
        """Interrupt the group's threads, and cancel its work that is still queued in pools."""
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
                    # The thread may run other work next, so withdraw an exception that is still
                    # pending.
                    _raise_in(thread, None)
                    patches.take_back(thread)

    def _submit(self, pool: ThreadPoolExecutor, submit: Submit, work: Work) -> Future[Any]:
        def owned() -> Any:
            with self.owning(), self._using_thread(pool):
                return work()

        # Libraries still submit work while they clean up after a cancellation. Let that work run
        # untracked, instead of interrupting it.
        if self._is_ended:
            return submit(work)
        future = self._hand_over(pool, submit, owned)
        with self._lock:
            self._submitted.add(future)
        return future


def stoppable() -> contextlib.AbstractContextManager[None]:
    """Return a context manager during which a stopping worker may interrupt the calling thread."""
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
    """Make a thread raise `error` at its next line of Python.

    None withdraws a pending exception.
    """
    try:
        import ctypes
    except ImportError:  # Python can be built without it
        return
    pending = None if error is None else ctypes.py_object(error)
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident or 0), pending)
