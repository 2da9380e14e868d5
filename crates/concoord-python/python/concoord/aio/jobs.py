"""The proxy of a queue of jobs, for asyncio. `concoord.proxy.jobs` explains the methods."""

# ruff: noqa: A002 - jobs have an `id`

from __future__ import annotations

import asyncio
import contextlib
import functools
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar, overload

from concoord._client.aio import Proxy
from concoord._concoord import encode
from concoord._jobs import tasks
from concoord._jobs.attempt import AsyncJob, Job
from concoord._jobs.start import JOBS
from concoord._jobs.worker import CONCURRENCY, Worker, logged
from concoord.object.storedjob import DONE, FINISHED

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Coroutine, Sequence

    from typing_extensions import Unpack

    from concoord._jobs.tasks import Positional, StartOptions, State, TaskOptions, Ts

__all__ = ["AsyncJob", "Handle", "Job", "Jobs", "Task"]

A = TypeVar("A")
B = TypeVar("B")
P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")


class Handle(Generic[R]):
    """Refers to a job. Its methods raise `NoSuchJobError` if the job does not exist."""

    def __init__(self, jobs: Jobs, id: str) -> None:
        """Refer to a job. Programs get handles from `Task.start` and `Jobs.handle`."""
        self.id, self._jobs = id, jobs

    async def result(self, timeout: float | None = None) -> R:
        """Wait for the result. Raise `JobFailedError`, `JobCancelledError` or `TimeoutError`."""
        deadline, outcome = tasks.Deadline(self.id, timeout), await self._call("outcome")
        while outcome[0] not in FINISHED:
            outcome = await self._call("wait", deadline.remaining(outcome[0]))
        if outcome[0] == DONE and outcome[1] is None:  # too large for all that have waited
            outcome = await self._call("outcome")
        result: R = tasks.result_of(self.id, *outcome)
        return result

    async def status(self) -> State:
        """Return the state of the job."""
        state: State = (await self._call("outcome"))[0]
        return state

    def signal(self, name: str, value: object = None) -> Coroutine[Any, Any, bool]:
        """Send a value to `job.wait_for(name)`, now or later. Return False if it comes too late."""
        return self._call("signal", name, encoded=encode(value))

    def cancel(self) -> Coroutine[Any, Any, bool]:
        """Cancel the job. A running task ends at its next step. Return False if it has finished."""
        return self._call("cancel")

    def retry(self) -> Coroutine[Any, Any, bool]:
        """Run a dead or cancelled job again, with its stored steps. Return False for any other."""
        return self._call("retry")

    def delete(self) -> Coroutine[Any, Any, bool]:
        """Delete a job that is done, dead or cancelled. Return False for any other."""
        return self._call("delete")

    def _call(self, method: str, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
        return self._jobs._ask(method, self.id, *args, **kwargs)  # noqa: SLF001 - of this module

    def __repr__(self) -> str:
        """Return the id and the queue."""
        return f"<Handle {self.id!r} of {self._jobs!r}>"


class Task(tasks.BaseTask, Generic[P, R]):
    """A function that workers run as a job."""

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
        self: Positional[Unpack[Ts], T], *args: Unpack[Ts], **options: Unpack[StartOptions]
    ) -> Handle[T]: ...
    async def start(self: Any, *args: Any, **kwargs: Any) -> Any:  # type: ignore[misc]
        """Start a job with these arguments. `id`, `delay`, `priority` and `key` are options."""
        return await self._start(args, kwargs)

    def start_with(
        self, **options: Unpack[StartOptions]
    ) -> Callable[P, Coroutine[Any, Any, Handle[R]]]:
        """Return a function that starts a job with these options, and the task's arguments."""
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


class Jobs(Proxy, tasks.Registry):
    """`concoord.proxy.jobs.Jobs` for asyncio: `handle = await invoice.start("bob")`."""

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
        """Make a function a task. Unless it is an `async def`, it runs in a thread."""
        return self._register(Task, function, options)

    async def start(
        self,
        task: str,
        args: Sequence[Any] = (),
        kwargs: dict[str, Any] | None = None,
        *,
        per_key: int = 1,
        **options: Unpack[StartOptions],
    ) -> Handle[Any]:
        """Start a job by the name of its task. The options are those of `Task.start`."""
        arguments = tasks.start_arguments(args, kwargs, options)
        await self._call("start", task, per_key=per_key, **arguments)
        return Handle(self, arguments["id"])

    def handle(self, id: str) -> Handle[Any]:
        """Return the handle of a job, without a call."""
        return Handle(self, id)

    def find(
        self,
        state: State | None = None,
        task: str | None = None,
        after: str | None = None,
        limit: int = 100,
    ) -> Coroutine[Any, Any, dict[str, Any]]:
        """Return a page of `jobs`. Unless its `next` is None, pass that as `after` for more."""
        return self._ask("find", state, task, after, limit)

    def show(self, id: str) -> Coroutine[Any, Any, dict[str, Any] | None]:
        """Return a job with its steps and attempts, or None if there is none."""
        return self._ask("show", id)

    def counts(self) -> Coroutine[Any, Any, dict[str, Any]]:
        """Return the numbers of jobs by state and by task, and of all that have ever ended."""
        return self._ask("counts")

    def keep_finished(self, seconds: float) -> Coroutine[Any, Any, None]:
        """Delete jobs this long after they are done or cancelled, from now on. Dead ones stay."""
        return self._ask("keep_finished", seconds)

    async def run_forever(self, concurrency: int = CONCURRENCY) -> None:
        """Run so many jobs at once in this event loop. A cancellation hands them back."""
        await Worker(self, concurrency).run()

    @contextlib.asynccontextmanager
    async def worker(self, concurrency: int = CONCURRENCY) -> AsyncIterator[None]:
        """Run jobs in the background during an `async with` block. Its end hands them back."""
        worker = Worker(self, concurrency)
        running = asyncio.create_task(logged(worker))
        try:
            yield
        finally:
            worker.stop()
            await asyncio.wait([running])
        running.result()

    def _ask(self, method: str, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
        reply: Coroutine[Any, Any, Any] = self._call(method, *args, **kwargs)
        return reply
