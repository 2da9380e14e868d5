"""Runs the tasks of a proxy in a unit test: the same queue and the same runs, without a cluster."""

# ruff: noqa: SLF001 - it redirects the calls of a proxy

from __future__ import annotations

import asyncio
import contextvars
import threading
from typing import TYPE_CHECKING, Any

from concoord._base.duration import Duration
from concoord._client import aio
from concoord._host.local_objects import LocalObjects
from concoord._jobs.worker import execution
from concoord._jobs.worker.lease import JobLease
from concoord.object._jobterms import FINISHED
from concoord.object.jobs import Jobs

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Self

    from concoord._jobs.client.tasks import BaseTask, Registry
    from concoord._jobs.run.run import Run


class LocalJobs:
    """Runs the jobs of a queue in the process of a unit test, during a `with` block.

    >>> with LocalJobs(jobs) as local:
    ...     first, second = invoice.start("ada"), invoice.start("bob", delay="3d")
    ...     local.run()
    ...     print(first.status(), second.status())
    ...     local.advance(days=3)
    ...     print(second.result())
    done sleeping
    invoice for bob

    Inside the block, the proxy `jobs` uses a queue in memory instead of its folder or cluster. The
    jobs run one at a time, and only inside `run`, `advance` and `Handle.result`.
    """

    def __init__(self, jobs: Registry, objects: LocalObjects | None = None) -> None:
        """Prepare the queue in memory.

        Args:
            jobs: The `Jobs` that has your tasks.
            objects: Your `LocalObjects`, if their methods call `concoord.start_job`. They must host
                the class `concoord.object.jobs.Jobs`.
        """
        self.objects = objects or LocalObjects(Jobs)
        self._jobs: Any = jobs
        self._client = _Client(self.objects, jobs._client.name)

    def __enter__(self) -> Self:
        """Redirect the calls of the proxy, its tasks and its handles."""
        self._remote_call = self._jobs._call
        self._jobs._call = self._await if isinstance(self._jobs, aio.Proxy) else self._call
        return self

    def __exit__(self, *_: object) -> None:
        """Let the proxy call its cluster again."""
        self._jobs._call = self._remote_call

    def run(self) -> None:
        """Run jobs in this thread until no job is ready."""
        for task, run in self._ready():
            if task.is_async:
                contextvars.Context().run(asyncio.run, execution.in_loop(task, run))
            else:
                contextvars.Context().run(execution.in_thread, task, run, asyncio.run)

    async def run_async(self) -> None:
        """Do `LocalJobs.run` in a test that has an event loop.

        >>> with LocalJobs(jobs) as local:
        ...     handle = invoice.start("bob")
        ...     asyncio.run(local.run_async())
        ...     handle.status()
        'done'
        """
        for task, run in self._ready():
            work = (
                execution.in_loop(task, run)
                if task.is_async
                else asyncio.to_thread(execution.in_thread, task, run, asyncio.run)
            )
            await contextvars.Context().run(asyncio.create_task, work)

    def advance(self, seconds: Duration = 0, **units: float) -> None:
        """Run the ready jobs, let time pass, and run the jobs that are ready then.

        The parameters are those of `LocalObjects.advance`.
        """
        self.run()
        self.objects.advance(seconds, **units)
        self.run()

    def _ready(self) -> Iterator[tuple[BaseTask, Run]]:
        while True:
            with self._client.lock:
                self.objects.advance()
            offers = {name: it.offer() for name, it in self._jobs.tasks.items()}
            if not (taken := self._client.call("take", "local", offers, 1, 0)):
                return
            task = self._jobs.tasks[taken[0]["task"]]
            yield task, task._new_run(_Lease(self._client, taken[0]))

    def _call(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        if method != "wait":
            return self._client.call(method, *args, **kwargs)
        self.run()
        return self._final_outcome(args[0])

    async def _await(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        if method != "wait":
            return self._client.call(method, *args, **kwargs)
        await self.run_async()
        return self._final_outcome(args[0])

    def _final_outcome(self, job: str) -> Any:
        state, _, error = outcome = self._client.call("outcome", job)
        if state not in FINISHED:
            reason = f" after {error}" if error else ""
            raise TimeoutError(f"the job {job!r} is {state}{reason}: only advance lets time pass")
        return outcome


class _Lease(JobLease):
    has_real_time = False


class _Client:
    """What a `JobLease` needs of a client."""

    def __init__(self, objects: LocalObjects, name: str) -> None:
        self.name = name
        self.lock = threading.RLock()
        """Serializes the calls, because the branches of a race call from their own threads."""
        self._queue = objects.get(Jobs, name)

    def call(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        with self.lock:
            return getattr(self._queue, method)(*args, **kwargs)

    def health(self) -> tuple[str, float, int, int]:
        return "connected", 0, 1, 0
