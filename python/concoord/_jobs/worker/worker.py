"""A job worker: takes jobs while it has room, runs their tasks, and reports how they ended.

An event loop takes the jobs. `async def` tasks run in that loop, and other tasks run in threads.
The worker holds its jobs through the session of its proxy, so the queue frees the jobs if the
worker dies. The worker also has a unique name, with which it *hands back* jobs to the queue: when
it stops, and after a `take` whose reply was lost.

If the queue takes a job away, the job's task is cancelled, or begins no further step. If the worker
stops, running steps get a *grace* period, and each job is handed back once its steps have ended.
Only the work that outlasts the grace period is *cut off*, which means that it is cancelled or
interrupted.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import signal
import socket
import threading
import weakref
from concurrent import futures
from typing import TYPE_CHECKING, Any

from concoord._base.duration import Duration, to_seconds
from concoord._client.background import send_in_background
from concoord._client.loop_calls import call
from concoord._jobs.run.scheduler import LoopScheduler
from concoord._jobs.worker import django_connections, execution
from concoord._jobs.worker.lease import PASSING, RETRY_SECONDS, JobLease, Phase, log
from concoord._jobs.worker.shared_stores import SharedStores
from concoord._jobs.worker.threads import LoopExecutor, Threads
from concoord.exception import AccessDeniedError, ClosedError, ConcoordError, NoSuchMethodError
from concoord.object._jobterms import COUNT_MAX, check_number, time_limit

if TYPE_CHECKING:
    from collections.abc import Coroutine, Iterator

    from concoord._jobs.client.tasks import BaseTask, Registry
    from concoord._jobs.run.run import Run
    from concoord._jobs.run.step_threads import StepThreads

CONCURRENCY = 10

GRACE_SECONDS = 8
"""The default grace period.

It leaves time to hand back jobs within Docker's 10 s before SIGKILL.
"""

CLEAN_UP_SECONDS = 0.5
"""How long the work that is cut off has for its `finally` blocks."""

HAND_BACK_SECONDS = 5
"""How long a worker that stops waits for the cluster."""

WATCH_SECONDS, LOOK_SECONDS = 0.5, 0.05
"""How often a worker asks the queue which jobs it still holds.

`LOOK_SECONDS` is how often a stopping worker checks its running jobs, and how long that worker
collects ended jobs for one call to the queue.
"""


class Worker:
    """Runs the tasks of a proxy."""

    def __init__(self, jobs: Registry, concurrency: int, grace: Duration) -> None:
        """Prepare to run up to `concurrency` jobs at once."""
        self._grace = to_seconds("grace", grace)
        check_number("grace", self._grace)
        check_number("concurrency", concurrency, 1, COUNT_MAX)
        if not jobs.tasks:
            message = f"{jobs!r} has no tasks: define them with @jobs.task before a worker starts"
            raise ValueError(message)
        self._client = jobs._client  # noqa: SLF001 - of this package
        self._tasks, self._concurrency = dict(jobs.tasks), concurrency
        self._name = f"{socket.gethostname()}:{os.getpid()}:{secrets.token_hex(4)}"
        self._running: dict[asyncio.Future[None], Run] = {}
        self._limits: dict[Run, asyncio.TimerHandle] = {}
        self._warned: set[str] = set()
        """The tasks whose `per_key` has caused a warning."""
        self._threads = Threads()
        self._stores = SharedStores(self._client, lambda: len(self._running))
        self._has_room = asyncio.Event()
        self._stopped: futures.Future[BaseException | None] = futures.Future()
        self._ends_processes = False
        self._overdue: weakref.WeakSet[StepThreads] = weakref.WeakSet()
        """The threads of the runs that were cut off, and of the losers of races."""
        self._cut_runs: weakref.WeakSet[Run] = weakref.WeakSet()
        """The runs that were cut off. A thread that is still in a step keeps its run in here."""

    def stop(self, error: BaseException | None = None) -> None:
        """Make `run` return, or raise `error`. A second call ends the grace period. Thread-safe."""
        try:
            self._stopped.set_result(error)
        except futures.InvalidStateError:
            self._grace = 0

    def terminate(self) -> None:
        """Stop because of a signal.

        Processes that tasks started get SIGTERM after the grace period.
        """
        self._ends_processes = True
        self.stop()

    async def run(self) -> None:
        """Run jobs until `stop`, a cancellation, or the end of the proxy. Then hand them back."""
        tasks = ", ".join(self._tasks)
        log.info(
            "the worker %s of %r starts with the tasks %s", self._name, self._client.name, tasks
        )
        self._stores.start()
        taking, watching = self._spawn(self._take_forever()), self._spawn(self._watch_forever())
        try:
            if (error := await asyncio.wrap_future(self._stopped)) is not None:
                self._grace = 0
                if not isinstance(error, ClosedError):
                    raise error
        finally:
            taking.cancel()
            try:
                await self._let_work_end()
            finally:
                watching.cancel()
                self._threads.close()
                self._stores.close()
                await self._hand_back(taking)
                log.info("the worker %s has stopped", self._name)

    async def _let_work_end(self) -> None:
        if not self._running:
            self._end_threads()
            return
        clock = asyncio.get_running_loop().time
        began, returning = clock(), self._spawn(self._hand_back_idle_jobs())
        log.info("the worker %s gives running steps %g s to end", self._name, self._grace)
        for run in self._running.values():
            run.lease.enter(Phase.STOPPING)
        try:
            while self._running and clock() < began + self._grace:
                # Stopping a worker must not cost a job an attempt, but passing the time limit
                # would. So cut the job off just before its time limit.
                for work, run in self._running.items():
                    if (
                        run in self._limits
                        and self._limits[run].when() < clock() + CLEAN_UP_SECONDS
                    ):
                        self._cut_off(run)
                        work.cancel()
                await asyncio.wait(self._running, timeout=LOOK_SECONDS)
        finally:
            returning.cancel()
            for run in self._running.values():
                log.info("%r is cut off, so its running step will be repeated", run.lease)
                self._cut_off(run)
            if self._ends_processes:
                self._threads.end_processes()
            self._end_threads()
        if self._running:
            await asyncio.wait(self._running, timeout=CLEAN_UP_SECONDS)

    def _end_threads(self) -> None:
        for threads in list(self._overdue):
            threads.end()

    async def _hand_back_idle_jobs(self) -> None:
        while True:
            self._has_room.clear()
            with contextlib.suppress(ConcoordError):  # `_hand_back` follows in any case
                await self._keep_only_running()
            await self._has_room.wait()
            await asyncio.sleep(LOOK_SECONDS)  # jobs that end together share a call

    async def _keep_only_running(self) -> None:
        kept = [run.lease.taken["token"] for run in self._running.values()]
        self._log_hand_back(await self._call("hand_back", kept))

    async def _hand_back(self, taking: asyncio.Task[None]) -> None:
        try:
            await asyncio.wait([taking])
            self._log_hand_back(await asyncio.wait_for(self._call("hand_back"), HAND_BACK_SECONDS))
        except ClosedError:
            pass
        except (TimeoutError, ConcoordError, asyncio.CancelledError) as error:
            # The session may outlive this worker, and would then hold its jobs.
            log.warning("the worker of %r will hand back later: %r", self._client.name, error)
            send_in_background(self._client, "hand_back", self._name)
            if isinstance(error, asyncio.CancelledError):
                raise

    def _log_hand_back(self, count: int) -> None:
        if count:
            log.info("the worker %s has handed back %d of its jobs", self._name, count)

    async def _take_forever(self) -> None:
        policies = {name: task.offer() for name, task in self._tasks.items()}
        is_unsure = is_admitted = False
        while True:
            while (room := self._room()) <= 0:
                self._has_room.clear()
                await self._has_room.wait()
            try:
                if not is_admitted:
                    await self._seek_admission()
                    is_admitted = True
                if is_unsure:
                    await self._keep_only_running()
                    is_unsure = False
                taken = await self._call("take", policies, room)
            except PASSING as error:
                log.warning("the worker of %r will try again: %s", self._client.name, error)
                is_unsure, taken = True, []
                # A restore of an old backup may have ended the session.
                is_admitted = False
                await asyncio.sleep(RETRY_SECONDS)
            for each in taken:
                self._begin(each)

    async def _seek_admission(self) -> None:
        """Raise an error if this worker could take jobs, but not store the outcomes of steps."""
        try:
            await call(self._client, "admit_worker", (), {})
        except NoSuchMethodError:
            raise NoSuchMethodError(
                "the replicas could not update the class Jobs of an earlier release, so this "
                "worker takes no jobs. Correct the cause that their log names, and start this "
                "worker again"
            ) from None
        except AccessDeniedError as error:
            right = f"--call {self._client.class_name}/{self._client.name}"
            raise AccessDeniedError(f"{error}. The token of a job worker needs {right}") from None

    async def _call(self, method: str, *args: Any) -> Any:
        return await call(self._client, method, (self._name, *args), {})

    def _room(self) -> int:
        # A job that blocks in `handle.result()` does not count towards the concurrency. Otherwise
        # the job for which it waits might never get to run.
        slots = self._concurrency + sum(bool(it.blocked_by) for it in self._running.values())
        return min(slots, COUNT_MAX) - len(self._running)

    async def _watch_forever(self) -> None:
        while True:
            earlier = set(self._running.values())
            suspended = {it for it in earlier if it.lease.is_suspended and not it.is_in_loop}
            await asyncio.sleep(WATCH_SECONDS)
            if any(it.blocked_by for it in self._running.values()):
                self._has_room.set()
            for work, run in self._running.items():
                # The task may wait forever for a thread of its own that `JobInterrupted` has ended.
                if run in suspended:
                    self._cut_off(run)
                    work.cancel()
            runs = earlier.intersection(self._running.values())
            if not runs:
                continue
            # If this call fails, a lost job notices its loss later, when it next stores something.
            with contextlib.suppress(ConcoordError):
                held = set(await self._call("tokens"))
                for lease in (it.lease for it in runs):
                    # While the lock is held, the job may be ending or suspending by its own call.
                    # Then its token is missing, too, but the job is not lost.
                    if lease.taken["token"] not in held and not lease.scheduler.lock.locked():
                        lease.lose()
            for run in runs:
                if run.lease.is_lost:
                    self._cut_off(run)

    def _begin(self, taken: dict[str, Any]) -> None:
        loop, task = asyncio.get_running_loop(), self._tasks[taken["task"]]
        run = task._new_run(JobLease(self._client, taken, self._stores))  # noqa: SLF001 - of this package
        runs = *self._cut_runs, *self._running.values()
        run.earlier = [it.losers for it in runs if it.lease.taken["identity"] == taken["identity"]]
        self._warn_once(task, run)
        work: asyncio.Future[None]
        if task.is_async:
            work = asyncio.create_task(_work_in_loop(task, run))
        else:
            work = self._threads.run(lambda: _work_in_thread(task, run, loop))
        self._running[work] = run
        if limit := time_limit(task.policy.time_limit, run.lease.stored()):
            self._limits[run] = loop.call_later(limit, self._time_out, task, run, work)
        work.add_done_callback(self._end)

    def _time_out(self, task: BaseTask, run: Run, work: asyncio.Future[None]) -> None:
        """Cut off a job at its time limit.

        The queue has its own timer, which counts the attempt.
        """
        if run.lease.phase is not Phase.LEFT:
            log.error("%r has passed its time limit of %g s", run.lease, task.policy.time_limit)
        self._cut_off(run)
        work.cancel()

    def _cut_off(self, run: Run) -> None:
        """Cancel an asyncio job.

        A job in a thread ends at its next step, or when the worker stops.
        """
        run.lease.enter(Phase.LEFT)
        self._overdue.add(run.threads)
        self._cut_runs.add(run)
        if isinstance(scheduler := run.lease.scheduler, LoopScheduler):
            scheduler.cancel()

    def _warn_once(self, task: BaseTask, run: Run) -> None:
        per_key = run.lease.taken["per_key"]
        if per_key not in (None, task.per_key) and task.name not in self._warned:
            self._warned.add(task.name)
            text = "%r was started with per_key=%d, so per_key=%d of its task does not apply to it"
            log.warning(text, run.lease, per_key, task.per_key)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        task.add_done_callback(self._end)
        return task

    def _end(self, work: asyncio.Future[None]) -> None:
        if run := self._running.pop(work, None):
            run.lease.enter(Phase.LEFT)
            self._overdue.update(run.losers.threads)
            if limit := self._limits.pop(run, None):
                limit.cancel()
            self._has_room.set()
        # The error is the worker's own, such as a missing right to report results. The worker must
        # stop, or it would hold its jobs forever.
        if not work.cancelled() and (error := work.exception()):
            self.stop(error)


def _work_in_thread(task: BaseTask, run: Run, loop: asyncio.AbstractEventLoop) -> None:
    def wait_for(work: Coroutine[Any, Any, Any]) -> Any:
        wrapped = django_connections.with_own_thread(work)
        return asyncio.run_coroutine_threadsafe(wrapped, loop).result()

    django_connections.close_old()
    execution.in_thread(task, run, wait_for)
    django_connections.close_old()


async def _work_in_loop(task: BaseTask, run: Run) -> None:
    await django_connections.with_own_thread(execution.in_loop(task, run))


def _run_in_own_loop(work: Coroutine[Any, Any, None]) -> None:
    with asyncio.Runner() as runner:
        runner.get_loop().set_default_executor(LoopExecutor())
        runner.run(work)


def run_until_signal(jobs: Registry, concurrency: int, grace: Duration) -> None:
    """Run a worker until the proxy is closed, or, in the main thread, until SIGTERM or SIGINT."""
    is_main = threading.current_thread() is threading.main_thread()
    numbers = (signal.SIGTERM, signal.SIGINT) if is_main else ()
    before = {number: signal.getsignal(number) for number in numbers}

    def restore() -> None:
        while before:
            signal.set_wakeup_fd(-1)
            number, handler = before.popitem()
            signal.signal(number, signal.SIG_DFL if handler is None else handler)

    # Without this, a process that a task forks would inherit the signal handlers. That process
    # would ignore SIGTERM, and pass the signal on to this worker.
    os.register_at_fork(after_in_child=restore)

    async def run() -> None:
        worker = Worker(jobs, concurrency, grace)
        for number in numbers:
            asyncio.get_running_loop().add_signal_handler(number, worker.terminate)
        await worker.run()

    try:
        _run_in_own_loop(run())
    finally:
        restore()


@contextlib.contextmanager
def in_thread(jobs: Registry, concurrency: int, grace: Duration) -> Iterator[None]:
    """Run a worker during a `with` block. Its end raises the error that has stopped the worker."""
    worker, errors = Worker(jobs, concurrency, grace), []

    def run() -> None:
        try:
            _run_in_own_loop(logged(worker))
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
    """Run a worker in the background, and log its error at once, since nobody is awaiting it."""
    try:
        await worker.run()
    except Exception:
        log.exception("the job worker has stopped")
        raise
