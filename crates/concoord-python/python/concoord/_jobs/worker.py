"""A job worker: takes jobs while it has room, runs their tasks, and reports how they ended.

An event loop makes these calls. `async def` tasks run in it, and the others in threads. The worker
holds its jobs through the session of its proxy, and has a name under which it hands them back: when
it stops, and after a `take` whose reply was lost.
"""

# ruff: noqa: SLF001 - a worker drives the jobs of `attempt.py`

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import os
import queue
import secrets
import signal
import socket
import threading
import traceback
from concurrent import futures
from typing import TYPE_CHECKING, Any

from concoord import _traceback
from concoord._client.background import send_in_background
from concoord._client.loop_calls import call
from concoord._concoord import decode
from concoord._jobs.attempt import PASSING, RETRY_SECONDS, AsyncJob, Job, encoded_result, log
from concoord._values import instances
from concoord.exception import ClosedError, ConcoordError, FatalJobError, JobInterrupted
from concoord.object.jobs import COUNT_MAX
from concoord.object.storedjob import ERROR_CHARS_MAX, TRACEBACK_CHARS_MAX, check_number

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from concoord._jobs.attempt import BaseJob
    from concoord._jobs.tasks import BaseTask, Registry

CONCURRENCY = 10

HAND_BACK_SECONDS = 5
"""How long a worker that stops waits for the cluster."""

Outcome = bytes | BaseException
"""How a task has ended: with an encoded result, or with an exception."""


class Worker:
    """Runs the tasks of a proxy."""

    def __init__(self, jobs: Registry, concurrency: int) -> None:
        """Prepare to run so many jobs at once."""
        check_number("concurrency", concurrency, 1, COUNT_MAX)
        if not jobs.tasks:
            message = f"{jobs!r} has no tasks: define them with @jobs.task before a worker starts"
            raise ValueError(message)
        self._client, self._tasks, self._concurrency = jobs._client, dict(jobs.tasks), concurrency
        self._name = f"{socket.gethostname()}:{os.getpid()}:{secrets.token_hex(4)}"
        self._running: dict[asyncio.Task[None], BaseJob] = {}
        self._warned: set[str] = set()
        """The tasks that have had a job with another `per_key`."""
        self._threads = _Threads()
        self._has_room = asyncio.Event()
        self._stopped: futures.Future[BaseException | None] = futures.Future()

    def stop(self, error: BaseException | None = None) -> None:
        """Make `run` return, or raise this error. Any thread may call it, any number of times."""
        with contextlib.suppress(futures.InvalidStateError):
            self._stopped.set_result(error)

    async def run(self) -> None:
        """Run jobs until `stop`, a cancellation, or the end of the proxy. Then hand them back."""
        tasks = ", ".join(self._tasks)
        log.info(
            "the worker %s of %r starts with the tasks %s", self._name, self._client.name, tasks
        )
        taking = asyncio.create_task(self._take_forever())
        taking.add_done_callback(self._end)
        try:
            error = await asyncio.wrap_future(self._stopped)
            if error is not None and not isinstance(error, ClosedError):
                raise error
        finally:
            for job in self._running.values():
                job._has_left = True
            for each in (taking, *self._running):
                each.cancel()
            self._threads.close()
            await self._hand_back(taking)
            log.info("the worker %s has stopped", self._name)

    async def _hand_back(self, taking: asyncio.Task[None]) -> None:
        try:
            await asyncio.wait([taking])
            self._log_hand_back(await asyncio.wait_for(self._call("hand_back"), HAND_BACK_SECONDS))
        except ClosedError:
            pass
        except (ConcoordError, asyncio.TimeoutError, asyncio.CancelledError) as error:
            # The session may outlive this worker, and would then hold its jobs.
            log.warning("the worker of %r will hand back later: %r", self._client.name, error)
            send_in_background(self._client, "hand_back", self._name)
            if isinstance(error, asyncio.CancelledError):
                raise

    def _log_hand_back(self, count: int) -> None:
        if count:
            log.info("the worker %s has handed back %d of its jobs", self._name, count)

    async def _take_forever(self) -> None:
        policies = {name: vars(task.policy) for name, task in self._tasks.items()}
        is_unsure = False
        while True:
            while len(self._running) >= self._concurrency:
                self._has_room.clear()
                await self._has_room.wait()
            try:
                if is_unsure:
                    kept = [job.token for job in self._running.values()]
                    self._log_hand_back(await self._call("hand_back", kept))
                    is_unsure = False
                taken = await self._call("take", policies, self._concurrency - len(self._running))
            except PASSING as error:
                log.warning("the worker of %r will try again: %s", self._client.name, error)
                is_unsure, taken = True, []
                await asyncio.sleep(RETRY_SECONDS)
            for each in taken:
                self._begin(each)

    async def _call(self, method: str, *args: Any) -> Any:
        return await call(self._client, method, (self._name, *args), {})

    def _begin(self, taken: dict[str, Any]) -> None:
        task = self._tasks[taken["task"]]
        is_async = inspect.iscoroutinefunction(task.function)
        job = (AsyncJob if is_async else Job)(self._client, taken)
        if taken["per_key"] not in (None, task.per_key) and task.name not in self._warned:
            self._warned.add(task.name)
            text = "%r was started with per_key=%d, so per_key=%d of its task does not apply to it"
            log.warning(text, job, taken["per_key"], task.per_key)
        running = asyncio.create_task(self._run_job(task, job, taken["arguments"]))
        self._running[running] = job
        running.add_done_callback(self._end)

    def _end(self, running: asyncio.Task[None]) -> None:
        self._running.pop(running, None)
        self._has_room.set()
        # A worker that may not report must stop, or it would hold its jobs for ever.
        if not running.cancelled() and (error := running.exception()):
            self.stop(error)

    async def _run_job(self, task: BaseTask, job: BaseJob, arguments: bytes) -> None:
        work: asyncio.Future[Outcome]
        if isinstance(job, AsyncJob):
            work = asyncio.create_task(_await_task(task, job, arguments))
        else:
            work = self._threads.run(lambda: _call_task(task, job, arguments))
        try:
            await asyncio.wait([work], timeout=task.policy.time_limit)
            if not work.done():
                # The job counts the attempt by its own timer. A thread ends at its next step.
                log.error("%r has passed its time limit of %g s", job, task.policy.time_limit)
            elif not job._has_left:
                with contextlib.suppress(JobInterrupted):
                    await _report(job, work.result())
        finally:
            job._has_left = True
            work.cancel()


def _decoded(arguments: bytes) -> Any:
    """Return the arguments of a task. Another attempt may find a worker whose classes fit them."""
    with instances.misfits() as misfits:
        decoded = decode(arguments)
    if misfits:
        message = (
            f"an argument of the job no longer fits the class {misfits[0].__concoord_class__}. "
            f"Let the class accept what was stored, and retry the job: {misfits[0]!r:.300}"
        )
        raise TypeError(message)
    return decoded


def _call_task(task: BaseTask, job: BaseJob, arguments: bytes) -> Outcome:
    try:
        args, kwargs = _decoded(arguments)
        return encoded_result("the result", task.function(job, *args, **kwargs))
    except BaseException as error:
        return error


async def _await_task(task: BaseTask, job: BaseJob, arguments: bytes) -> Outcome:
    try:
        args, kwargs = _decoded(arguments)
        return encoded_result("the result", await task.function(job, *args, **kwargs))
    except KeyboardInterrupt:
        raise
    except BaseException as error:
        return error


async def _report(job: BaseJob, outcome: Outcome) -> None:
    if isinstance(outcome, bytes):
        try:
            is_accepted = await job._await_call("finish", outcome)
        except FatalJobError as error:
            return await _report(job, error)
    else:
        log.error("%r has failed", job, exc_info=outcome)
        summary = traceback.TracebackException.from_exception(outcome).format_exception_only()
        line = " ".join("".join(summary).split())[:ERROR_CHARS_MAX]
        texts = line, _traceback.user_text(outcome)[-TRACEBACK_CHARS_MAX:]
        sendable = [it.encode(errors="backslashreplace").decode() for it in texts]
        is_accepted = await job._await_call("fail", *sendable, isinstance(outcome, FatalJobError))
    return None if is_accepted else job._refused()


class _Threads:
    """Threads for tasks. Unlike those of an executor, they don't keep the process from ending."""

    def __init__(self) -> None:
        self._work: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._count = self._idle = 0

    def run(self, function: Callable[[], Outcome]) -> asyncio.Future[Outcome]:
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Outcome] = loop.create_future()

        def end(outcome: Outcome) -> None:
            self._idle += 1
            if not future.done():
                future.set_result(outcome)

        def work() -> None:
            outcome = contextvars.Context().run(function)
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(end, outcome)

        if self._idle:
            self._idle -= 1
        else:
            threading.Thread(target=self._serve, name="concoord-job", daemon=True).start()
            self._count += 1
        self._work.put(work)
        return future

    def close(self) -> None:
        for _ in range(self._count):
            self._work.put(None)

    def _serve(self) -> None:
        for work in iter(self._work.get, None):
            work()


def run_until_signal(jobs: Registry, concurrency: int = CONCURRENCY) -> None:
    """Run a worker until SIGTERM or SIGINT, which only the main thread gets, or until `close`."""
    is_main = threading.current_thread() is threading.main_thread()
    numbers = (signal.SIGTERM, signal.SIGINT) if is_main else ()
    before = {number: signal.getsignal(number) for number in numbers}

    def restore() -> None:
        while before:
            signal.set_wakeup_fd(-1)
            number, handler = before.popitem()
            signal.signal(number, signal.SIG_DFL if handler is None else handler)

    # A process that a task forks would ignore SIGTERM, and pass it on to this worker.
    os.register_at_fork(after_in_child=restore)

    async def run() -> None:
        worker = Worker(jobs, concurrency)
        for number in numbers:
            asyncio.get_running_loop().add_signal_handler(number, worker.stop)
        await worker.run()

    try:
        asyncio.run(run())
    finally:
        restore()


@contextlib.contextmanager
def in_thread(jobs: Registry, concurrency: int) -> Iterator[None]:
    """Run a worker during a `with` block. Its end raises the error that has stopped the worker."""
    worker, errors = Worker(jobs, concurrency), []

    def run() -> None:
        try:
            asyncio.run(logged(worker))
        except Exception as error:
            errors.append(error)

    thread = threading.Thread(target=run, name="concoord-jobs", daemon=True)
    thread.start()
    try:
        yield
    finally:
        worker.stop()
        thread.join()
    if errors:
        raise errors[0]


async def logged(worker: Worker) -> None:
    """Run a worker in the background, where nobody would see its error for some time."""
    try:
        await worker.run()
    except Exception:
        log.exception("the job worker has stopped")
        raise
