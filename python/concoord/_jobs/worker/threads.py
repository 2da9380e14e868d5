"""The threads in which a worker runs tasks, and the work of `asyncio.to_thread`.

They are daemon threads. The threads of a `ThreadPoolExecutor` would keep the process from exiting.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import os
import queue
import signal
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

from concoord._concoord import descendants_of_thread
from concoord._jobs.run import step_threads

if TYPE_CHECKING:
    from collections.abc import Callable

LOOP_THREADS_MAX = min(32, (os.cpu_count() or 1) + 4)
"""As many threads as the default executor of asyncio has."""


class Threads:
    """A pool of threads that starts a further thread whenever all its threads are busy."""

    def __init__(self) -> None:
        """Start none yet."""
        self._work: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._count = self._idle = 0
        self._busy: set[int] = set()

    def run(self, function: Callable[[], None]) -> asyncio.Future[None]:
        """Call a function in a thread with empty context variables.

        The future tells when it has ended.
        """
        loop = asyncio.get_running_loop()
        future: asyncio.Future[None] = loop.create_future()

        def end(error: Exception | None) -> None:
            self._idle += 1
            if not future.done():
                future.set_exception(error) if error else future.set_result(None)

        def work() -> None:
            error = None
            try:
                contextvars.Context().run(function)
            except Exception as raised:
                error = raised
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(end, error)

        if self._idle:
            self._idle -= 1
        else:
            threading.Thread(target=self._serve, name="concoord-job", daemon=True).start()
            self._count += 1
        self._work.put(work)
        return future

    def end_processes(self) -> None:
        """Send SIGTERM to the processes that busy threads have started. Only Linux lists them."""
        for thread in list(self._busy):
            for process in descendants_of_thread(thread):
                with contextlib.suppress(OSError):
                    # A process that has its own process group is meant to outlive the worker.
                    if os.getpgid(process) == os.getpgrp():
                        os.kill(process, signal.SIGTERM)

    def close(self) -> None:
        """Let each thread end once it is idle."""
        for _ in range(self._count):
            self._work.put(None)

    def _serve(self) -> None:
        thread = threading.get_native_id()
        for work in iter(self._work.get, None):
            self._busy.add(thread)
            work()
            self._busy.discard(thread)


class LoopExecutor(ThreadPoolExecutor):
    """The default executor of a worker's own event loop. A stopping worker interrupts its threads.

    It uses nothing of its base class, which asyncio requires.
    """

    def __init__(self) -> None:
        """Start no thread yet."""
        super().__init__()
        self._pending: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._idle = threading.Semaphore(0)
        self._count = 0

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        """Call a function in a thread, as a part of the caller's job."""
        future: Future[Any] = Future()
        call = step_threads.for_other_thread(functools.partial(fn, *args, **kwargs))

        def work() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(call())
                except BaseException as error:
                    future.set_exception(error)

        self._pending.put(work)
        if not self._idle.acquire(blocking=False) and self._count < LOOP_THREADS_MAX:
            threading.Thread(target=self._serve, name="concoord-loop", daemon=True).start()
            self._count += 1
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Let each thread end once it is idle, and wait for none."""
        for _ in range(self._count):
            self._pending.put(None)

    def _serve(self) -> None:
        for work in iter(self._pending.get, None):
            work()
            self._idle.release()
