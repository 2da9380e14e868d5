"""The proxy of a queue of jobs, for threads."""

# ruff: noqa: A002 - jobs have an `id`

from __future__ import annotations

import functools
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
from concoord._client.blocking import finish
from concoord._client.proxy import Proxy
from concoord._concoord import Client
from concoord._jobs import tasks
from concoord._jobs.calls import BaseHandle, QueueCalls, State
from concoord._jobs.job import AsyncJob, Job
from concoord._jobs.worker import CONCURRENCY, GRACE_SECONDS, in_thread, run_until_signal

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence
    from contextlib import AbstractContextManager

    from typing_extensions import Unpack

    from concoord._base.duration import Duration
    from concoord._client.session import Session
    from concoord._jobs.tasks import Positional, StartOptions, TaskOptions, Ts

__all__ = ["AsyncJob", "Handle", "Job", "Jobs", "Task"]

A = TypeVar("A")
B = TypeVar("B")
P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")


class Handle(BaseHandle[bool], Generic[R]):
    """Refers to a job. Its methods raise `NoSuchJobError` if the job does not exist."""

    def result(self, timeout: Duration | None = None) -> R:
        """Wait for the result. Raise `JobFailedError`, `JobCancelledError` or `TimeoutError`."""
        return cast("R", finish(self._result(timeout)))

    def status(self) -> State:
        """Return the state of the job."""
        return cast("State", finish(self._outcome())[0])


class Task(tasks.BaseTask, Generic[P, R]):
    """A function that workers run as a job."""

    def _signature(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Let type checkers compare the task with `Positional`. Nothing calls this."""
        raise NotImplementedError

    @overload
    def start(self, *args: P.args, **kwargs: P.kwargs) -> Handle[R]: ...
    # The last form needs all arguments. These three may leave out those with defaults.
    @overload
    def start(self: Positional[T], **options: Unpack[StartOptions]) -> Handle[T]: ...
    @overload
    def start(self: Positional[A, T], a: A, /, **options: Unpack[StartOptions]) -> Handle[T]: ...
    @overload
    def start(
        self: Positional[A, B, T], a: A, b: B, /, **options: Unpack[StartOptions]
    ) -> Handle[T]: ...
    @overload
    def start(
        self: Positional[Unpack[Ts], T], *args: Unpack[Ts], **options: Unpack[StartOptions]
    ) -> Handle[T]: ...
    def start(self: Any, *args: Any, **kwargs: Any) -> Any:  # type: ignore[misc]
        """Start a job with these arguments. Four keyword arguments are options instead.

        - `id`: if a job with this id exists, no other is started, and the handle refers to it.
        - `delay`: the job begins after this time.
        - `priority`: ready jobs with a greater one run first. The default is 0.
        - `key`: at most `per_key` jobs of the task with this key run at once.
        """
        return self._start(args, kwargs)

    def start_with(self, **options: Unpack[StartOptions]) -> Callable[P, Handle[R]]:
        """Return a function that starts a job with these options. All its arguments go to the task.

        Unlike `start`, this lets type checkers accept keyword arguments together with options.
        """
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


class Jobs(Proxy, tasks.Registry, QueueCalls[dict[str, Any], dict[str, Any] | None, None]):
    """A queue of jobs that outlive their workers.

    >>> jobs = Jobs("127.0.0.1:14000", name="billing")
    >>> @jobs.task(max_attempts=5)
    ... def invoice(job: Job, customer: str) -> str:
    ...     return job.step("charge", charge, customer)
    >>> invoice.start("bob", id="invoice-17").result(timeout=60)

    The first call connects, so a module can create the proxy when it is imported. The replicas must
    host the class: `-o concoord.object.jobs.Jobs`.
    """

    _class = JOBS

    def __init__(
        self,
        bootstrap: str = "",
        timeout: Duration = 60,
        name: str = "",
        session: Session | None = None,
        *,
        strict_steps: bool = False,
        **arguments: Any,
    ) -> None:
        """Take the arguments of any proxy. `strict_steps` is the default for its tasks."""
        super().__init__(bootstrap, timeout, name, session, **arguments)
        self._strict_steps = strict_steps

    def _new_client(self, bootstrap: str, timeout: float, name: str) -> Client:
        return Client.lazy(bootstrap, timeout, type(self), name)

    def connect_to(self, bootstrap: str) -> None:
        """Use another cluster from now on, such as that of a test. The tasks stay."""
        self._own_session(self._new_client(bootstrap, self._client.timeout, self._client.name))

    @overload
    def task(
        self, function: Callable[Concatenate[AsyncJob, P], Coroutine[Any, Any, R]], /
    ) -> Task[P, R]: ...
    @overload
    def task(self, function: Callable[Concatenate[Job, P], R], /) -> Task[P, R]: ...
    @overload
    def task(self, function: None = None, /, **options: Unpack[TaskOptions]) -> _Decorator: ...
    def task(self, function: Any = None, /, **options: Unpack[TaskOptions]) -> Any:
        """Make a function a task. Its first parameter gets a `Job`, or an `AsyncJob`.

        - `name`: by default that of the function. Jobs refer to their task by it.
        - `max_attempts`: the job is dead after this many exceptions, deaths or timeouts. Default 3.
        - `backoff`, `max_backoff`: the time before the second attempt, which then doubles up to
          the limit. Each wait is a random part of that, at least half. Defaults 1 s and 1 h.
        - `time_limit`: how long the job may stay on a worker.
        - `concurrency`: how many jobs of the task may run at once, on all workers together.
        - `per_key`: the same for its jobs with one `key`. Default 1.
        - `strict_steps`: a failure is final once a step that depends on it has begun, and a run
          that has skipped a stored step begins no new step. Default: the option of the proxy.
          If the proxy is strict, the next item of a loop makes a failure final, too.
        """
        return self._register(Task, function, options)

    def start(
        self,
        task: str,
        args: Sequence[Any] = (),
        kwargs: dict[str, Any] | None = None,
        *,
        per_key: int | None = None,
        **options: Unpack[StartOptions],
    ) -> Handle[Any]:
        """Start a job by the name of its task. It takes the same options as `Task.start`."""
        arguments = tasks.start_arguments(task, args, kwargs, per_key, options)
        self._call("start", task, **arguments)
        return Handle(self, arguments["id"])

    def handle(self, id: str) -> Handle[Any]:
        """Return the handle of a job, without a call."""
        return Handle(self, id)

    def pause(self) -> bool:
        """Give no further job to workers. Return False if the queue was paused already."""
        return cast("bool", finish(self._call_new("pause")))

    def resume(self) -> bool:
        """End a pause. Return False if there was none."""
        return cast("bool", finish(self._call_new("resume")))

    def workers(self) -> list[dict[str, Any]]:
        """Return the workers, each with its tasks and the number of its jobs."""
        return cast("list[dict[str, Any]]", finish(self._call_new("workers")))

    def _retry_failed_steps(self, id: str) -> Any:
        return finish(self._call_new("retry_failed_steps", id))

    def run_forever(self, concurrency: int = CONCURRENCY, grace: Duration = GRACE_SECONDS) -> None:
        """Run up to `concurrency` jobs at once until SIGTERM or Ctrl-C. Then hand them back.

        Running steps have the time `grace` to end, or until a second signal.

        Outside of the main thread, it runs until the proxy is closed. Failures and the loss of
        contact with the cluster are logged to `concoord.jobs`.
        """
        run_until_signal(self, concurrency, grace)

    def worker(
        self, concurrency: int = CONCURRENCY, grace: Duration = GRACE_SECONDS
    ) -> AbstractContextManager[None]:
        """Run jobs in the background during a `with` block. Its end hands them back."""
        return in_thread(self, concurrency, grace)
