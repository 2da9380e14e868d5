"""The first argument of a task: its job, for one run."""

from __future__ import annotations

import datetime
import functools
from typing import TYPE_CHECKING, Any, ParamSpec, Protocol, TypeVar, overload

from concoord._base.duration import Duration, to_seconds
from concoord._client.blocking import finish
from concoord._jobs.run import branches, races
from concoord.object._jobterms import ANY_SIGNAL, SIGNAL, SLEEP, Wait, check_name, check_number

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Iterable

    from concoord._jobs.client.calls import BaseHandle
    from concoord._jobs.run.branches import Ending
    from concoord._jobs.run.run import Run

    Pending = Coroutine[Any, Any, Ending]

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class _Handle(Protocol[T_co]):
    def result(self) -> T_co: ...


class _Step(Protocol):
    @overload
    def __call__(
        self, name: str, function: Callable[..., T], /, *args: Any, former_name: str, **kwargs: Any
    ) -> T: ...
    @overload
    def __call__(
        self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...


class _AsyncStep(Protocol):
    @overload
    async def __call__(
        self,
        name: str,
        function: Callable[..., Any],
        /,
        *args: Any,
        former_name: str,
        **kwargs: Any,
    ) -> Any: ...
    @overload
    async def __call__(
        self, name: str, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    @overload
    async def __call__(
        self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...


class BaseJob:
    """What jobs of threads and of asyncio share."""

    id: str
    """The id of the job."""
    task: str
    """The name of the job's task."""
    token: int
    """The fencing token. It is greater each time that a worker takes the job."""

    def __init__(self, run: Run) -> None:
        """Stand for the job of a run. Workers create jobs."""
        taken = run.lease.taken
        self._run = run
        self.id, self.task, self.token = taken["id"], taken["task"], taken["token"]

    @property
    def attempt(self) -> int:
        """The number of this try of the running step, from 1.

        Outside of steps, it is the number of the job's attempt. Neither a wait nor the next try of
        a step begins a new attempt.
        """
        return self._run.attempt()

    @property
    def step_key(self) -> str:
        """An idempotency key for the running step, to pass to a service such as a payment API.

        The key has 32 hexadecimal digits. It is the same in all tries of this step, also after
        `Handle.retry`. A job that you start anew gets other keys, even with the same id.

        That also applies to a job that a client starts again because a restore has lost it. If your
        clients may do that, take the idempotency key from your own data, such as the number of the
        order. A lost job gets its old keys back only if it is started with the same task, arguments
        and `id` by a timer, a schedule or a step that the backup contains.
        """
        return self._run.step_key()

    @property
    def lost(self) -> bool:
        """Whether the job may have left this worker, or the caller's `race` is over.

        A long step should check this property, and raise an exception if it is true.
        """
        return branches.has_lost() or self._run.lease.is_in_doubt()

    def _step(
        self,
        name: str,
        function: Any,
        args: Any,
        kwargs: dict[str, Any],
        options: dict[str, Any] | None = None,
    ) -> Pending:
        former_name = kwargs.pop("former_name", None)
        call = functools.partial(function, *args, **kwargs)
        return self._run.step(name, former_name, call, options)

    def _timeout(
        self, name: str, seconds: Duration, function: Any, args: Any, kwargs: dict[str, Any]
    ) -> Pending:
        entry = functools.partial(function, *args, **kwargs) if args or kwargs else function
        return races.timeout(self._run, name, _seconds("seconds", seconds, {}), entry)

    def _sleep(self, name: str, seconds: float, former_name: str | None) -> Pending:
        return self._run.wait(Wait(name, SLEEP, seconds, former_name=former_name))

    def _wait_for_any(self, name: str, signals: Iterable[str], timeout: float | None) -> Pending:
        if isinstance(signals, str) or not (names := tuple(signals)):
            raise TypeError("signals must be a list with at least one name")
        return self._run.wait(Wait(name, ANY_SIGNAL, timeout, names))

    def _results_of(
        self, name: str, handles: Iterable[Any], *, return_exceptions: bool = False
    ) -> Pending:
        if isinstance(handles, str):
            raise TypeError("handles must be a list: for one job, use result_of")
        ids = [self._id_of(it) for it in handles]
        return self._run.results(name, ids, return_exceptions=return_exceptions)

    def _id_of(self, handle: Any) -> str:
        child: str = getattr(handle, "id", handle)
        check_name("the id of a job", child)
        queue = self._run.lease.client.name
        if child == self.id or getattr(handle, "queue", queue) != queue:
            raise ValueError(f"a job can wait only for other jobs of its queue, not for {handle!r}")
        return child

    def __repr__(self) -> str:
        """Return the id, the task and the attempt."""
        return repr(self._run.lease)


class Job(BaseJob):
    """The first argument of a task. Its methods store the progress of the job.

    >>> @jobs.task
    ... def pay(job, cents):
    ...     def charge():
    ...         print(job.id, job.attempt, job.lost, len(job.step_key))
    ...
    ...     job.step("charge", charge)
    >>> with LocalJobs(jobs):
    ...     pay.start(1200, id="order-1").result()
    order-1 1 False 32

    After a failure, a sleep or a wait, a worker runs the task again from its beginning. Each step,
    sleep or wait that has ended then returns its stored outcome at once. So give each of them its
    own name within the job, and put every effect on the outside world into a step.

    A task may choose its steps only by its arguments, and by the outcomes of its steps and waits.
    Steps that run concurrently must not depend on each other.

    A job may have 1,000 steps and waits, and 1,000 signals. Its arguments, outcomes, signals and
    result may take 3 MiB together. An id, a key or a name may have 255 bytes of UTF-8, without
    control characters. The job is dead at once if it uses a name twice, except for the name of a
    failed step, or if a result can't be stored.

    **Failures.** The job is also dead at once if the task raises the final failure of a step, an
    exception `from` that failure, or a group that contains it. So it is after a `FatalJobError`,
    and after the `TimeoutError` of a wait. Any other exception uses up an attempt.

    **Threads.** To run steps in a thread pool, hand the task's context to each thread, as in
    `pool.submit(contextvars.copy_context().run, function)`. Without the context, a thread may only
    run steps with distinct names, and not during a `Job.race` or `Job.timeout`. Let all concurrent
    steps end before you undo anything after a failure.

    **Changed code.** A worker declines a job if the stored arguments, results or signals don't fit
    its code, or if a new step begins although the run has skipped a stored step. The queue offers
    the job again, at intervals that grow to five minutes. After about an hour, each refusal uses up
    an attempt. If the function of a step has already begun when the worker notices the mismatch,
    the job is dead at once. Inner steps, and steps that ran concurrently, may be skipped. But of
    each group of concurrent steps, keep one step that has succeeded, and each step that has failed.
    """

    @overload
    def step(
        self, name: str, function: Callable[..., T], /, *args: Any, former_name: str, **kwargs: Any
    ) -> T: ...
    @overload
    def step(
        self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    def step(self, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Call a function, and store its result. Later runs get the result without a call.

        The function runs at least once. It runs again if the worker dies before the outcome is
        stored, so pass `Job.step_key` to a service that must not act twice.

        If the function raises an exception, the step tries again, with the `max_attempts` and the
        `backoff` of the task. Between two tries, the job sleeps as in `Job.sleep`. The task sees
        only the exception of the last try, or a `FatalJobError`. That failure is stored and
        *final*: later runs get a copy of it, without its traceback. Of an attribute that can't be
        stored, such as an HTTP response, the copy keeps only the numbers and strings.

        The function may call `job.step` again. Such an inner step makes its tries within the outer
        step, so the job stays on its worker during the pauses. The next try of the outer step gets
        the stored outcomes of its inner steps. If the outer function raises the final failure of an
        inner step, the outer step fails at once.

        Args:
            name: The name of the step, which no other step of this job may have.
            function: The function to call. If it sleeps or waits through the job, the job is dead.
            *args: The positional arguments of the function.
            **kwargs: The keyword arguments of the function, and the following option.
            former_name: The earlier name of a renamed step, under which older jobs have stored its
                outcome. The function never gets this keyword.

        Returns:
            The result of the function.
        """
        return _unpack(finish(self._step(name, function, args, kwargs)))

    def step_with(
        self,
        *,
        attempts: int | None = None,
        backoff: Duration | None = None,
        max_backoff: Duration | None = None,
    ) -> _Step:
        """Return a variant of `Job.step` that has its own rule for retries.

        >>> @jobs.task
        ... def total(job, prices):
        ...     return job.step_with(attempts=5, backoff="10s")("add up", sum, prices)
        >>> with LocalJobs(jobs):
        ...     total.start([3, 4]).result()
        7

        With `attempts=1`, the task sees the first exception of the function at once. For an option
        that you leave out, the step has the value of its task, but at least 3 `attempts`.

        Args:
            attempts: After how many tries a failure is final. If the last try is cut off, as when
                its worker dies, the step gets a further one.
            backoff: The longest sleep after the first failure, as a `Duration`. The time doubles
                after each further failure.
            max_backoff: The limit of that doubling.

        Returns:
            A function with the parameters of `Job.step`.
        """
        options = _step_options(attempts, backoff, max_backoff)

        def step(name: str, function: Any, /, *args: Any, **kwargs: Any) -> Any:
            return _unpack(finish(self._step(name, function, args, kwargs, options)))

        return step

    def race(self, name: str, /, **branches: Callable[[], Any]) -> tuple[str, Any]:
        """Run several functions at once, and continue with the first one that ends.

        >>> @jobs.task
        ... def review(job):
        ...     return job.race(
        ...         "decision",
        ...         approved=lambda: job.wait_for("approval"),
        ...         expired=lambda: job.sleep("deadline", days=3),
        ...     )
        >>> with LocalJobs(jobs) as local:
        ...     handle = review.start()
        ...     local.advance(days=3)
        ...     handle.result()
        ('expired', None)

        The outcome is stored, so later runs call none of the functions. So use only the result of
        the race, and no variable that a function sets. The names of a function's steps begin with
        the race and the keyword, as in `decision/expired/deadline`.

        Each function gets a thread. A loser begins no further step. Its running step is neither
        stopped nor undone: the job waits for that step, at most until the task's `time_limit`, and
        drops its result. So the functions should have their effects only in steps, and you clean up
        in a step after the race.

        Args:
            name: The name of the race, which no step of this job may have.
            **branches: Up to 100 functions without parameters. They may have steps and waits.

        Returns:
            The keyword of the first function that ends, and its result. If that function raises an
            exception, `race` raises it at once, as a final failure.
        """
        return tuple(_unpack(finish(races.race(self._run, name, branches))))

    def timeout(
        self,
        name: str,
        seconds: Duration,
        function: Callable[P, T],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """Call a function with a deadline. This is a `Job.race` against the time.

        >>> @jobs.task
        ... def review(job):
        ...     try:
        ...         return job.timeout("decision", "3d", job.wait_for, "approval")
        ...     except TimeoutError:
        ...         return "expired"
        >>> with LocalJobs(jobs) as local:
        ...     handle = review.start()
        ...     local.advance(days=3)
        ...     handle.result()
        'expired'

        As in a race, a step that is running at the deadline continues to its end. So a step that
        cleans up must expect that the work was done after all.

        Args:
            name: The name of the race, which no step of this job may have.
            seconds: The `Duration` that the function may take. The time also passes while the job
                sleeps or waits inside the function.
            function: The function to call. It may have steps and waits. After an exception outside
                of these, it is tried again like the function of a step, with a new deadline.
            *args: The positional arguments of the function.
            **kwargs: The keyword arguments of the function.

        Returns:
            The result of the function.

        Raises:
            TimeoutError: The function has not ended in time.
        """
        result: T = _unpack(finish(self._timeout(name, seconds, function, args, kwargs)))
        return result

    def sleep(
        self, name: str, /, seconds: Duration = 0, *, former_name: str | None = None, **units: float
    ) -> None:
        """Pause the job. The job occupies no worker meanwhile, and continues on any worker.

        The method ends this run of the task by raising `JobInterrupted`, as each wait does. The
        time also passes while the folder is closed or the cluster is down.

        Args:
            name: The name of the sleep, which no step of this job may have.
            seconds: The `Duration` of the sleep.
            former_name: The earlier name of a renamed sleep.
            **units: The length as keywords of `timedelta`, such as `days=30`.
        """
        _unpack(finish(self._sleep(name, _seconds("seconds", seconds, units), former_name)))

    def wait_for(self, name: str, /, timeout: Duration | None = None, **units: float) -> Any:
        """Wait for a signal from `Handle.signal`. The job occupies no worker meanwhile.

        Args:
            name: The name of the signal. The signal may have arrived before the wait.
            timeout: The longest wait, as a `Duration`. By default, there is no limit.
            **units: The timeout as keywords of `timedelta`, such as `days=3`.

        Returns:
            The value of the signal.

        Raises:
            TimeoutError: The signal has not arrived in time.
        """
        return _unpack(finish(self._run.wait(Wait.of_one(name, SIGNAL, _timeout(timeout, units)))))

    def wait_for_any(
        self, name: str, signals: Iterable[str], /, timeout: Duration | None = None, **units: float
    ) -> tuple[str, Any]:
        """Wait for the first of several signals. The job occupies no worker meanwhile.

        >>> @jobs.task
        ... def review(job):
        ...     return job.wait_for_any("decision", ["approved", "rejected"])
        >>> with LocalJobs(jobs):
        ...     handle = review.start()
        ...     handle.signal("rejected", "too dear")
        ...     handle.result()
        True
        ('rejected', 'too dear')

        Args:
            name: The name of the wait, which no step of this job may have.
            signals: The names of up to 100 signals.
            timeout: The longest wait, as a `Duration`. By default, there is no limit.
            **units: The timeout as keywords of `timedelta`, such as `days=3`.

        Returns:
            The name and the value of the signal.

        Raises:
            TimeoutError: None of the signals has arrived in time.
        """
        return tuple(_unpack(finish(self._wait_for_any(name, signals, _timeout(timeout, units)))))

    @overload
    def result_of(self, name: str, handle: _Handle[Awaitable[T]], /) -> T: ...
    @overload
    def result_of(self, name: str, handle: _Handle[T], /) -> T: ...
    @overload
    def result_of(self, name: str, handle: str, /) -> Any: ...
    def result_of(self, name: str, handle: Any, /) -> Any:
        """Wait for another job of the same queue. This job occupies no worker meanwhile.

        The queue keeps the other job's result until this job has read it. Up to 1,000 jobs may wait
        for one job. Each of the errors below is a final failure of this step.

        Args:
            name: The name of the wait, which no step of this job may have.
            handle: The `Handle` or the id of the other job.

        Returns:
            The result of the other job.

        Raises:
            JobFailedError: The other job is dead.
            JobCancelledError: The other job was cancelled.
            NoSuchJobError: The other job does not exist.
        """
        return self.results_of(name, [handle])[0]

    def results_of(
        self,
        name: str,
        handles: Iterable[BaseHandle[Any] | str],
        /,
        *,
        return_exceptions: bool = False,
    ) -> list[Any]:
        """Wait until several jobs of the same queue have ended. The wait counts as one step.

        >>> @jobs.task
        ... def close_month(job, customers):
        ...     children = [invoice.start(it, id=f"{job.id}-{it}") for it in customers]
        ...     return job.results_of("invoices", children)
        >>> with LocalJobs(jobs):
        ...     close_month.start(["ada", "bob"]).result()
        ['invoice for ada', 'invoice for bob']

        Args:
            name: The name of the wait, which no step of this job may have.
            handles: The handles or the ids of the other jobs.
            return_exceptions: Whether to put the error of a job without a result into the list. By
                default, the first such error is raised, as by `Job.result_of`.

        Returns:
            A list of the results, in the order of `handles`.
        """
        pending = self._results_of(name, handles, return_exceptions=return_exceptions)
        return list(_unpack(finish(pending)))


class AsyncJob(BaseJob):
    """The first argument of an `async def` task. It has the methods of `Job`, which you await.

    >>> @jobs.task
    ... async def total(job, prices):
    ...     return await job.step("add up", asyncio.to_thread, sum, prices)
    >>> with LocalJobs(jobs):
    ...     total.start([3, 4]).result()
    7

    The task runs in the event loop of its worker, so its steps must not block. If the function of a
    step returns an awaitable, the step awaits it. `race` and `timeout` also take coroutines, and
    cancel the losers. But a coroutine can't be tried again, so prefer a function that returns it.

    - Prefer `job.timeout` to `asyncio.timeout`, which measures only one run. A step that
      `asyncio.timeout` cancels counts as failed, and each later run waits for the whole time again.
    - Before you undo anything after a failure, let all concurrent steps end, with
      `asyncio.gather(..., return_exceptions=True)`. Steps that outlive the task get 8 seconds to
      finish.
    - When the job leaves its worker for a wait, the worker cancels all asyncio tasks of the job.
    - Cancelling a step does not stop its thread. The job waits for the threads of
      `asyncio.to_thread`, but does not see the threads of `run_in_executor`.
    """

    @overload
    async def step(
        self,
        name: str,
        function: Callable[..., Awaitable[T]],
        /,
        *args: Any,
        former_name: str,
        **kwargs: Any,
    ) -> T: ...
    @overload
    async def step(
        self, name: str, function: Callable[..., T], /, *args: Any, former_name: str, **kwargs: Any
    ) -> T: ...
    @overload
    async def step(
        self, name: str, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    @overload
    async def step(
        self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    async def step(
        self, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any
    ) -> Any:
        """Do `Job.step`. If the function returns an awaitable, the step awaits it."""
        return _unpack(await self._step(name, function, args, kwargs))

    def step_with(
        self,
        *,
        attempts: int | None = None,
        backoff: Duration | None = None,
        max_backoff: Duration | None = None,
    ) -> _AsyncStep:
        """Return a `step` with other retries, as `Job.step_with` does. Await that step."""
        options = _step_options(attempts, backoff, max_backoff)

        async def step(name: str, function: Any, /, *args: Any, **kwargs: Any) -> Any:
            return _unpack(await self._step(name, function, args, kwargs, options))

        return step

    async def race(
        self, name: str, /, **branches: Callable[[], Any] | Coroutine[Any, Any, Any]
    ) -> tuple[str, Any]:
        """Do `Job.race` with functions or coroutines. The losers are cancelled."""
        return tuple(_unpack(await races.race(self._run, name, branches)))

    @overload
    async def timeout(
        self, name: str, seconds: Duration, function: Coroutine[Any, Any, T], /
    ) -> T: ...
    @overload
    async def timeout(
        self,
        name: str,
        seconds: Duration,
        function: Callable[P, Awaitable[T]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T: ...
    async def timeout(
        self, name: str, seconds: Duration, function: Any, /, *args: Any, **kwargs: Any
    ) -> Any:
        """Do `Job.timeout` with a function or a coroutine. A time-out cancels it."""
        return _unpack(await self._timeout(name, seconds, function, args, kwargs))

    async def sleep(
        self, name: str, /, seconds: Duration = 0, *, former_name: str | None = None, **units: float
    ) -> None:
        """Pause the job without occupying a worker, as `Job.sleep` does."""
        _unpack(await self._sleep(name, _seconds("seconds", seconds, units), former_name))

    async def wait_for(self, name: str, /, timeout: Duration | None = None, **units: float) -> Any:
        """Return the value of the signal `name`, as `Job.wait_for` does."""
        return _unpack(await self._run.wait(Wait.of_one(name, SIGNAL, _timeout(timeout, units))))

    async def wait_for_any(
        self, name: str, signals: Iterable[str], /, timeout: Duration | None = None, **units: float
    ) -> tuple[str, Any]:
        """Return the name and the value of the first signal, as `Job.wait_for_any` does."""
        return tuple(_unpack(await self._wait_for_any(name, signals, _timeout(timeout, units))))

    @overload
    async def result_of(self, name: str, handle: _Handle[Awaitable[T]], /) -> T: ...
    @overload
    async def result_of(self, name: str, handle: _Handle[T], /) -> T: ...
    @overload
    async def result_of(self, name: str, handle: str, /) -> Any: ...
    async def result_of(self, name: str, handle: Any, /) -> Any:
        """Return the result of another job of the queue, as `Job.result_of` does."""
        return (await self.results_of(name, [handle]))[0]

    async def results_of(
        self,
        name: str,
        handles: Iterable[BaseHandle[Any] | str],
        /,
        *,
        return_exceptions: bool = False,
    ) -> list[Any]:
        """Return the results of other jobs of the queue, as `Job.results_of` does."""
        pending = self._results_of(name, handles, return_exceptions=return_exceptions)
        return list(_unpack(await pending))


def _unpack(ending: Ending) -> Any:
    value, error = ending
    if error is not None:
        raise error
    return value


def _step_options(
    attempts: int | None, backoff: Duration | None, max_backoff: Duration | None
) -> dict[str, Any]:
    """Check the options of `step_with`, and return those that were given."""
    options: dict[str, Any] = {}
    if attempts is not None:
        check_number("attempts", attempts, 1, 10**9)
        options["attempts"] = attempts
    for name, duration in ("backoff", backoff), ("max_backoff", max_backoff):
        if duration is not None:
            options[name] = to_seconds(name, duration)
            check_number(name, options[name])
    return options


def _seconds(name: str, duration: Duration, units: dict[str, float]) -> float:
    """Return the length of a wait. One that ends in the past ends at once."""
    total = max(0, to_seconds(name, duration) + datetime.timedelta(**units).total_seconds())
    check_number(name, total)
    return total


def _timeout(timeout: Duration | None, units: dict[str, float]) -> float | None:
    if timeout is None and not units:
        return None
    return _seconds("timeout", 0 if timeout is None else timeout, units)
