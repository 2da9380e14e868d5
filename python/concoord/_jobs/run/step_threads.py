"""Interrupts the threads that work for a job when the job's worker stops.

These are the thread of the task, the threads of its race branches, each other thread while it runs
the function of a step, and the threads of `asyncio.to_thread` in the worker's own event loop.

Each thread gets `JobInterrupted` at its next line of Python. Python has no public way to raise an
exception in another thread, so this module uses the C API through `ctypes`. A thread that is
blocked outside of Python code can't be interrupted.
"""

# ruff: noqa: SLF001 - the functions of this module use private parts of `StepThreads`

from __future__ import annotations

import contextlib
import contextvars
import functools
import threading
import weakref
from typing import TYPE_CHECKING, Any

from concoord.exception import JobInterrupted

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_current: contextvars.ContextVar[StepThreads | None] = contextvars.ContextVar("of", default=None)


class StepThreads:
    """The threads that work for one run, or for one part of a run, such as a branch of a race."""

    def __init__(self) -> None:
        """Start with no threads."""
        self._parts: weakref.WeakSet[StepThreads] = weakref.WeakSet()
        self._lock = threading.RLock()
        self._busy: set[threading.Thread] = set()
        self._is_ended = False

    def new_part(self) -> StepThreads:
        """Return a new group of threads, which ends when this group does, or earlier."""
        part = StepThreads()
        with self._lock:
            part._is_ended = self._is_ended
            self._parts.add(part)
        return part

    @contextlib.contextmanager
    def owning(self) -> Iterator[None]:
        """During a block, let `stoppable` and `for_other_thread` add threads to this group."""
        outer = _current.set(self)
        try:
            yield
        finally:
            _current.reset(outer)

    def call(self, function: Callable[[], Any]) -> Any:
        """Call a function. The calling thread belongs to this group meanwhile."""
        with self._using_thread():
            return function()

    def end(self) -> None:
        """Interrupt the group's threads."""
        with self._lock:
            if self._is_ended:
                return
            self._is_ended = True
            for thread in self._busy:
                _raise_in(thread, JobInterrupted)
            parts = list(self._parts)
        for part in parts:
            part.end()

    @contextlib.contextmanager
    def _using_thread(self) -> Iterator[None]:
        thread = threading.current_thread()
        if thread in self._busy:
            yield
            return
        try:
            with self._lock:
                if self._is_ended:
                    raise JobInterrupted("the worker has stopped")
                self._busy.add(thread)
            yield
        finally:
            with self._lock:
                self._busy.discard(thread)
                if self._is_ended:
                    # The thread may run other work next, so withdraw an exception that is still
                    # pending.
                    _raise_in(thread, None)


def stoppable() -> contextlib.AbstractContextManager[None]:
    """Return a context manager during which a stopping worker may interrupt the calling thread."""
    threads = _current.get()
    return threads._using_thread() if threads else contextlib.nullcontext()


def for_other_thread(function: Callable[[], Any]) -> Callable[[], Any]:
    """Return a form of `function` whose thread is interrupted with the caller's job, if any."""
    threads = _current.get()
    # Libraries still start work while they clean up after a cancellation. Let that work run.
    if threads is None or threads._is_ended:
        return function
    return functools.partial(threads.call, function)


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
