"""The proxy of a queue of jobs, for asyncio. `concoord.proxy.jobs` explains the methods."""

# ruff: noqa: A002 - jobs have an `id`

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Coroutine
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Generic,
    ParamSpec,
    Protocol,
    TypeVar,
    cast,
    overload,
)

from concoord._base.ready_made import JOBS
from concoord._client.aio import Proxy
from concoord._jobs.client import tasks
from concoord._jobs.client.calls import BaseHandle, QueueCalls, State
from concoord._jobs.run.job import AsyncJob, Job
from concoord._jobs.worker.worker import CONCURRENCY, GRACE_SECONDS, Worker, logged

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Sequence
    from typing import Unpack

    from concoord._base.duration import Duration
    from concoord._jobs.client.tasks import Positional, StartOptions, TaskOptions, Ts

__all__ = ["AsyncJob", "Handle", "Job", "Jobs", "Task"]

A = TypeVar("A")
B = TypeVar("B")
P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")

_Reply = Coroutine[Any, Any, T]


class Handle(BaseHandle[_Reply[bool]], Generic[R]):
    """A `Handle` for asyncio. Await each of its methods.

    >>> async def main():
    ...     with concoord.aio.open("./data", shop) as db:
    ...         handle = await db.jobs("billing").start("invoice", ["bob"])
    ...         return await handle.cancel(), await handle.status()
    >>> asyncio.run(main())
    (True, 'cancelled')
    """

    async def result(self, timeout: Duration | None = None) -> R:
        """Wait until the job has ended, and return its result, as `Handle.result` does."""
        return cast("R", await self._result(timeout))

    async def status(self) -> State:
        """Return the state of the job, as `Handle.status` does."""
        return cast("State", (await self._outcome())[0])


class Task(tasks.BaseTask, Generic[P, R]):
    """A `Task` for asyncio. Await `start`, and the function that `start_with` returns.

    >>> async def main():
    ...     with concoord.aio.open("./data", shop) as db:
    ...         task = db.jobs("billing").task(invoice.function)
    ...         handle = await task.start("bob", id="invoice-17")
    ...         return handle.id
    >>> asyncio.run(main())
    'invoice-17'
    """

    def _signature(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Let type checkers compare the task with `Positional`. Nothing calls this."""
        raise NotImplementedError

    @overload
    async def start(self, *args: P.args, **kwargs: P.kwargs) -> Handle[R]: ...
    # The last form needs all arguments. These three may leave out those with defaults.
    @overload
    async def start(self: Positional[T], **options: Unpack[StartOptions]) -> Handle[T]: ...
    @overload
    async def start(
        self: Positional[A, T], a: A, /, **options: Unpack[StartOptions]
    ) -> Handle[T]: ...
    @overload
    async def start(
        self: Positional[A, B, T], a: A, b: B, /, **options: Unpack[StartOptions]
    ) -> Handle[T]: ...
    @overload
    async def start(
        self: Positional[*Ts, T], *args: *Ts, **options: Unpack[StartOptions]
    ) -> Handle[T]: ...
    async def start(self: Any, *args: Any, **kwargs: Any) -> Any:  # type: ignore[misc]
        """Start a job with these arguments and options, as `Task.start` does."""
        return await self._start(args, kwargs)

    def start_with(
        self, **options: Unpack[StartOptions]
    ) -> Callable[P, Coroutine[Any, Any, Handle[R]]]:
        """Return a function that starts a job, as `Task.start_with` does. Await its call."""
        return functools.partial(self._start_with, options)

    def handle(self, id: str) -> Handle[R]:
        """Return the handle of a job of this task, without a call."""
        return Handle(self._jobs, id)


class _Decorator(Protocol):
    @overload
    def __call__(
        self, function: Callable[Concatenate[AsyncJob, P], Coroutine[Any, Any, R]], /
    ) -> Task[P, R]: ...
    @overload
    def __call__(self, function: Callable[Concatenate[Job, P], R], /) -> Task[P, R]: ...


class Jobs(
    Proxy,
    tasks.Registry,
    QueueCalls[_Reply[dict[str, Any]], _Reply[dict[str, Any] | None], _Reply[None]],
):
    """A `Jobs` for asyncio. `aio.Session.jobs` returns such a queue.

    >>> async def main():
    ...     with concoord.aio.open("./data", shop) as db:
    ...         jobs = db.jobs("billing")
    ...
    ...         @jobs.task
    ...         async def total(job, prices):
    ...             return await job.step("add up", sum, prices)
    ...
    ...         async with jobs.worker():
    ...             handle = await total.start([3, 4])
    ...             return await handle.result(timeout=60)
    >>> asyncio.run(main())
    7

    Like a queue for threads, this queue runs `async def` tasks in its event loop, and other tasks
    in threads. In a web server, put `async with jobs.worker():` into the lifespan.
    """

    _class = JOBS

    def connect_to(self, bootstrap: str) -> None:
        """Use another cluster from now on, such as that of a test. The tasks stay."""
        Proxy.__init__(self, bootstrap, self._client.timeout, self._client.name)

    @overload
    def task(
        self, function: Callable[Concatenate[AsyncJob, P], Coroutine[Any, Any, R]], /
    ) -> Task[P, R]: ...
    @overload
    def task(self, function: Callable[Concatenate[Job, P], R], /) -> Task[P, R]: ...
    @overload
    def task(self, function: None = None, /, **options: Unpack[TaskOptions]) -> _Decorator: ...
    def task(self, function: Any = None, /, **options: Unpack[TaskOptions]) -> Any:
        """Do `Jobs.task`. A function that is no `async def` runs in a thread."""
        return self._register(Task, function, options)

    async def start(
        self,
        task: str,
        args: Sequence[Any] = (),
        kwargs: dict[str, Any] | None = None,
        *,
        per_key: int | None = None,
        **options: Unpack[StartOptions],
    ) -> Handle[Any]:
        """Start a job by the name of its task, as `Jobs.start` does."""
        arguments = tasks.start_arguments(task, args, kwargs, per_key, options)
        await self._call("start", task, **arguments)
        return Handle(self, arguments["id"])

    def handle(self, id: str) -> Handle[Any]:
        """Return the handle of a job, without a call."""
        return Handle(self, id)

    async def pause(self) -> bool:
        """Give no further job to workers. Return False if the queue was paused already."""
        return cast("bool", await self._call("pause"))

    async def resume(self) -> bool:
        """End a pause. Return False if there was none."""
        return cast("bool", await self._call("resume"))

    async def workers(self) -> list[dict[str, Any]]:
        """Return the workers, each with its tasks and the number of its jobs."""
        return cast("list[dict[str, Any]]", await self._call("workers"))

    async def run_forever(
        self, concurrency: int = CONCURRENCY, grace: Duration = GRACE_SECONDS
    ) -> None:
        """Run up to `concurrency` jobs at once in this event loop, until the task is cancelled.

        The worker then hands its jobs back to the queue, as `Jobs.run_forever` does after a signal.
        """
        await Worker(self, concurrency, grace).run()

    @contextlib.asynccontextmanager
    async def worker(
        self, concurrency: int = CONCURRENCY, grace: Duration = GRACE_SECONDS
    ) -> AsyncIterator[None]:
        """Run jobs in the background during an `async with` block, as `Jobs.worker` does."""
        worker = Worker(self, concurrency, grace)
        running = asyncio.create_task(logged(worker))
        try:
            yield
        finally:
            worker.stop()
            await asyncio.wait([running])
        running.result()
