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
from concoord._jobs.client import tasks
from concoord._jobs.client.calls import BaseHandle, QueueCalls, State
from concoord._jobs.run.job import AsyncJob, Job
from concoord._jobs.worker.worker import CONCURRENCY, GRACE_SECONDS, in_thread, run_until_signal

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence
    from contextlib import AbstractContextManager
    from typing import Unpack

    from concoord._base.duration import Duration
    from concoord._jobs.client.tasks import Positional, StartOptions, TaskOptions, Ts

__all__ = ["AsyncJob", "Handle", "Job", "Jobs", "Task"]

A = TypeVar("A")
B = TypeVar("B")
P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")


class Handle(BaseHandle[bool], Generic[R]):
    """Refers to one job. `Task.start` and `Jobs.handle` return a handle.

    >>> handle = invoice.start("bob", id="invoice-17")
    >>> handle.id, handle.queue
    ('invoice-17', 'billing')

    `id` is the id of the job, and `queue` is the name of its queue. Each method raises
    `NoSuchJobError` if the job does not exist.

    Over HTTP and with `concoord call`, call the same methods on the queue, with the job's id as the
    first argument.
    """

    def result(self, timeout: Duration | None = None) -> R:
        """Wait until the job has ended, and return the result of its task.

        In a task, use `Job.result_of` instead, which frees the worker during the wait. The queue
        gets slower if many calls wait at the same time.

        Args:
            timeout: The longest wait, as a `Duration`. By default, there is no limit.

        Raises:
            JobFailedError: The job is dead.
            JobCancelledError: The job was cancelled.
            TimeoutError: The job has not ended in time. The job continues.
        """
        return cast("R", finish(self._result(timeout)))

    def status(self) -> State:
        """Return the state of the job.

        - `"ready"`: the job waits for a worker, or for a limit such as `concurrency`.
        - `"running"`: a worker runs the job.
        - `"sleeping"`: the job waits for the end of a delay, a sleep or a backoff.
        - `"waiting"`: the job waits for a signal, or for other jobs.
        - `"done"`, `"dead"` or `"cancelled"`: the job has ended.
        """
        return cast("State", finish(self._outcome())[0])


class Task(tasks.BaseTask, Generic[P, R]):
    """A function that workers run as a job. `Jobs.task` turns a function into a task.

    >>> invoice.name, invoice.queue
    ('invoice', 'billing')

    `name` is the name of the task, `queue` is the name of its queue, and `function` is the
    undecorated function.
    """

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
        self: Positional[*Ts, T], *args: *Ts, **options: Unpack[StartOptions]
    ) -> Handle[T]: ...
    def start(self: Any, *args: Any, **kwargs: Any) -> Any:  # type: ignore[misc]
        """Start a job that runs the task with these arguments.

        Four keywords are options of the job. If your function has a parameter with one of these
        names, use `Task.start_with`.

        Jobs with the same `key` take turns, but one job does not wait for the end of another: while
        a job sleeps, waits, or pauses after a failure, the next job with that key may run. A job
        takes a free turn of its key as soon as the job is ready, so `priority` orders only the jobs
        that still wait for a turn.

        Args:
            *args: The positional arguments of the function, after its first parameter.
            **kwargs: The keyword arguments of the function, and any of the following options.
            id: The id of the job. If the queue has a job with this id, in any state, no other job
                is started, and the handle refers to the existing job. The default is a random id.
            delay: The `Duration` after which the job begins.
            priority: Ready jobs with a greater priority run first. The default is 0, and the range
                is from -1,000,000 to 1,000,000.
            key: At most `per_key` jobs of the task with this key run at once.

        Returns:
            The `Handle` of the job.

        Raises:
            TypeError: The arguments don't fit the function, or can't be sent.
            ValueError: A job with this id exists, and belongs to another task.
        """
        return self._start(args, kwargs)

    def start_with(self, **options: Unpack[StartOptions]) -> Callable[P, Handle[R]]:
        """Return a function that starts a job with these options.

        >>> invoice.start_with(id="invoice-17")(customer="bob").id
        'invoice-17'

        Unlike `Task.start`, this form lets type checkers accept keyword arguments together with
        options.

        Args:
            **options: `id`, `delay`, `priority` and `key`, as for `Task.start`.

        Returns:
            A function that passes all its arguments to the task, and returns a `Handle`.
        """
        return functools.partial(self._start_with, options)

    def handle(self, id: str) -> Handle[R]:
        """Return the `Handle` of the job of this task that has this id. This makes no call."""
        return Handle(self._jobs, id)


class _Decorator(Protocol):
    @overload
    def __call__(
        self, function: Callable[Concatenate[AsyncJob, P], Coroutine[Any, Any, R]], /
    ) -> Task[P, R]: ...
    @overload
    def __call__(self, function: Callable[Concatenate[Job, P], R], /) -> Task[P, R]: ...


class Jobs(Proxy, tasks.Registry, QueueCalls[dict[str, Any], dict[str, Any] | None, None]):
    """A queue of jobs that outlive their workers. `Session.jobs` returns a queue.

    >>> jobs = db.jobs("billing")
    >>> @jobs.task(max_attempts=5)
    ... def greet(job, customer):
    ...     return job.step("compose", str.format, "hello, {}", customer)
    >>> list(jobs.tasks)
    ['greet']
    >>> with jobs.worker():
    ...     greet.start("bob").result(timeout=60)
    'hello, bob'

    Folders and `concoord dev` have the class `Jobs`. Add the class to another cluster with
    `concoord upgrade Jobs`. The first call of the proxy connects, so a module can create the proxy
    while it is imported.

    Each job is a separate object of the class `StoredJob`, with the name `QUEUE/ID`, in which a `/`
    or `%` of the queue's name is escaped as in a URL. Removing that object deletes the job, in any
    state. A queue can be removed only when it has no jobs, and can have jobs of 1,000 tasks.

    For the queue `billing`, the token of a worker needs the right `--call Jobs/billing`.
    `--call Jobs/billing.start` allows only starting jobs, and the methods `outcome` and `wait`
    allow getting their results. `--read Jobs/billing` shows the jobs, with their arguments and
    results. If one of your own classes is named `Jobs`, write the full name in these rights, as in
    `--call concoord.object.jobs.Jobs/billing`.

    Above a quota, the queue starts no new job. A step that writes to the cluster may then use up
    its tries with `QuotaError`, so pause the queue until the cluster has room again.

    For OpenTelemetry, install ConCoord with the extra `otel`, set a tracer provider, and import
    OpenTelemetry before you create any proxy. Each run of a task and each step is then a span in
    the trace of the program that called `Task.start`. A job from `concoord.start_job` does not
    continue the caller's trace. Calls of proxies are client spans, except in a batch or a
    transaction, and except for locks in threads.
    `OTEL_PYTHON_DISABLED_INSTRUMENTATIONS=concoord` turns the spans off, and
    `OTEL_SEMCONV_STABILITY_OPT_IN=rpc` or `rpc/dup` selects the stable attributes.
    """

    _class = JOBS

    def _new_client(self, bootstrap: str, timeout: float, name: str) -> Client:
        return Client.lazy(bootstrap, timeout, type(self), name)

    def connect_to(self, bootstrap: str) -> None:
        """Use the cluster at these addresses from now on, for example in a test. The tasks stay."""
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
        """Turn a function into a task of this queue. Use this method as a decorator.

        The options of the worker's version of the task apply, except that `Task.start` gives the
        job the `per_key` of the starting program. The limits `concurrency` and `per_key` don't
        count a job that sleeps, waits, or pauses after a failure.

        When the `time_limit` has passed, the job is taken away from its worker, and an `async def`
        task is cancelled. But a thread runs to the end of its step, perhaps while the next attempt
        repeats that step. So give the calls in your steps time-outs that are shorter than the
        `time_limit`.

        To rename the task `fee` to `monthly_fee`, give the workers both names with
        `jobs.task(name="fee")(monthly_fee.function)`, until no job has the old name.

        Args:
            function: The function. Its first parameter gets a `Job`, or an `AsyncJob` if the
                function is an `async def`.
            **options: Any of the following keywords.
            name: The name by which jobs refer to the task. The default is the name of the function.
            max_attempts: How often each step tries its function. The job is also dead after this
                many exceptions outside of steps, time limits or deaths of its worker. The default
                is 3.
            backoff: The `Duration` before the second try or attempt, which doubles for each further
                one. Each wait is a random part of that time, at least half. The default is one
                second.
            max_backoff: The limit of that doubling. The default is one hour.
            time_limit: How long the job may stay on a worker between its sleeps. By default, there
                is no limit.
            concurrency: How many jobs of the task may run at once, on all workers together. By
                default, there is no limit.
            per_key: How many jobs of the task with the same `key` may run at once. The default is
                1, and the maximum is 1,000.

        Returns:
            A `Task`. With only options, a decorator that returns a `Task`.

        Raises:
            TypeError: The function has no parameter for the job.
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
        """Start a job by the name of its task, in a program that can't import the task.

        >>> jobs.start("invoice", ["bob"], id="invoice-17").status()
        'ready'

        Over HTTP and with `concoord call`, the task gets the JSON values in `args` as they are.
        They are not converted to the types of its parameters.

        Args:
            task: The name of the task.
            args: The positional arguments of the task, as a list or a tuple.
            kwargs: The keyword arguments of the task, as a dict.
            per_key: How many jobs with this job's `key` may run at once. The default is the
                `per_key` of the task.
            **options: `id`, `delay`, `priority` and `key`, as for `Task.start`.

        Returns:
            The `Handle` of the job.

        Raises:
            ValueError: A job with this id exists, and belongs to another task.
        """
        arguments = tasks.start_arguments(task, args, kwargs, per_key, options)
        self._call("start", task, **arguments)
        return Handle(self, arguments["id"])

    def handle(self, id: str) -> Handle[Any]:
        """Return the `Handle` of the job with this id. This method makes no call."""
        return Handle(self, id)

    def pause(self) -> bool:
        """Give no further job to workers until `Jobs.resume`. Running jobs continue.

        Returns:
            False if the queue was paused already, and otherwise True.
        """
        return cast("bool", self._call("pause"))

    def resume(self) -> bool:
        """End the pause of the queue.

        Returns:
            False if the queue was not paused, and otherwise True.
        """
        return cast("bool", self._call("resume"))

    def workers(self) -> list[dict[str, Any]]:
        """Return the workers of the queue.

        Returns:
            A list with a dict for each worker. The dict has the worker's `name`, the time `since`
            which it works, its `tasks`, and the number of its `running` jobs.
        """
        return cast("list[dict[str, Any]]", self._call("workers"))

    def run_forever(self, concurrency: int = CONCURRENCY, grace: Duration = GRACE_SECONDS) -> None:
        """Make this process a worker, which runs jobs until SIGTERM or Ctrl-C.

        The command `concoord worker billing:jobs` does the same for the queue `jobs` of a module.

        After the signal, the worker begins no further step, and hands its jobs back to the queue,
        which costs them no attempt. A job that the worker can't hand back within five seconds uses
        up an attempt. Outside of the main thread, the worker runs until the proxy is closed.

        If a worker dies, each of its jobs uses up an attempt, and is ready again when the worker's
        session ends. A job may itself kill its workers, so the queue then keeps the suspected jobs
        apart: after two deaths in a row, or before a job's last attempt.

        Failures and the loss of contact with the cluster go to the logger `concoord.jobs`. The
        worker logs the class and the frames of an exception, but not its text, which may contain an
        argument. `concoord jobs show` has the text, and so has that logger at the level DEBUG.

        With Django, the worker calls `close_old_connections()` before and after each run of a task.
        An `async def` task has its own thread and its own connections for queries.

        Args:
            concurrency: How many jobs this worker runs at once, at most 1,000.
            grace: The `Duration` that running steps get to finish after the signal. A second signal
                ends that time at once. A step that takes longer is repeated by another worker. Its
                thread gets `JobInterrupted`, and on Linux its subprocesses get SIGTERM.
        """
        run_until_signal(self, concurrency, grace)

    def worker(
        self, concurrency: int = CONCURRENCY, grace: Duration = GRACE_SECONDS
    ) -> AbstractContextManager[None]:
        """Run jobs in the background during a `with` block.

        The end of the block stops the worker, which hands its jobs back to the queue. The
        parameters are those of `Jobs.run_forever`.
        """
        return in_thread(self, concurrency, grace)
