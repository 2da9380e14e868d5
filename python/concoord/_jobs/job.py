"""The first argument of a task: its job, for one run."""

from __future__ import annotations

import datetime
import functools
from typing import TYPE_CHECKING, Any, ParamSpec, Protocol, TypeVar, overload

from concoord._base.duration import Duration, to_seconds
from concoord._base.interface import signature_of
from concoord._client.blocking import finish
from concoord._jobs import branches, races
from concoord._jobs.lease import JobLease
from concoord._jobs.retries import Retries
from concoord._jobs.run import Run
from concoord.object._jobterms import ANY_SIGNAL, SIGNAL, SLEEP, Wait, check_name, check_number

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Iterable

    from concoord._jobs.branches import Ending
    from concoord._jobs.calls import BaseHandle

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
    """The name of its task."""
    attempt: int
    """The number of this attempt, from 1. A sleep or a wait does not begin a new one."""
    token: int
    """The fencing token. It is greater each time that a worker takes the job."""

    def __init__(self, client: Any, taken: dict[str, Any], run: Run | None = None) -> None:
        """Stand for a job that `take` has returned. Workers create jobs."""
        self._run, self.task = run or Run(JobLease(client, taken)), taken["task"]
        self.id, self.attempt, self.token = taken["id"], taken["attempt"], taken["token"]

    @property
    def step_key(self) -> str:
        """An idempotency key for the running step: the same in all attempts, and for no other."""
        return self._run.step_key()

    @property
    def lost(self) -> bool:
        """Whether the job may have left this worker, or the caller's race is over.

        A long step should check this, and raise if it is true.
        """
        return branches.has_lost() or self._run.lease.is_in_doubt()

    def _step(
        self,
        name: str,
        function: Any,
        args: Any,
        kwargs: dict[str, Any],
        retries: Retries | None = None,
    ) -> Pending:
        is_option = "former_name" in kwargs and not _takes_former_name(function)
        former_name = kwargs.pop("former_name") if is_option else None
        call = functools.partial(function, *args, **kwargs)
        if retries:
            return retries.step(self._run, name, former_name, call)
        return self._run.step(name, former_name, call)

    def _timeout(
        self, name: str, seconds: Duration, function: Any, args: Any, kwargs: dict[str, Any]
    ) -> Pending:
        entry = functools.partial(function, *args, **kwargs) if args or kwargs else function
        return races.timeout(self._run, name, _seconds("seconds", seconds, {}), entry)

    def _sleep(self, name: str, seconds: float, former_name: str | None) -> Pending:
        return self._run.wait(Wait(name, SLEEP, seconds, former_name=former_name))

    def _wait_for_any(self, name: str, signals: Iterable[str], timeout: float | None) -> Pending:
        self._run.lease.require_new_class("job.wait_for_any")
        if isinstance(signals, str) or not (names := tuple(signals)):
            raise TypeError("signals must be a list with at least one name")
        return self._run.wait(Wait(name, ANY_SIGNAL, timeout, names))

    def _results_of(
        self, name: str, handles: Iterable[Any], *, return_exceptions: bool = False
    ) -> Pending:
        self._run.lease.require_new_class("job.result_of")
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
    """The job that a task runs for. Each step, sleep and wait needs a name of its own."""

    @overload
    def step(
        self, name: str, function: Callable[..., T], /, *args: Any, former_name: str, **kwargs: Any
    ) -> T: ...
    @overload
    def step(
        self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    def step(self, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Call a function, and store its result. Later runs get that result without a call.

        They also get its exception, if the task has gone on after that. The function runs at least
        once: again if the worker dies before its outcome is stored.

        `former_name=` finds the outcome of a renamed step, unless the function takes that keyword.
        """
        return _unpack(finish(self._step(name, function, args, kwargs)))

    def step_with(
        self, *, attempts: int = 3, backoff: Duration = 1, max_backoff: Duration = 3600
    ) -> _Step:
        """Return a `step` that calls its function up to `attempts` times, until that returns.

        The task sees only the last exception. `FatalJobError` is not retried. Between the tries,
        the job sleeps for up to `backoff`, which doubles each time until it reaches `max_backoff`.
        """
        retries = _retries(attempts, backoff, max_backoff)

        def step(name: str, function: Any, /, *args: Any, **kwargs: Any) -> Any:
            return _unpack(finish(self._step(name, function, args, kwargs, retries)))

        return step

    def race(self, name: str, /, **branches: Callable[[], Any]) -> tuple[str, Any]:
        """Run functions at once. Return the keyword and the result of the first to end, or raise.

        They may have steps and waits. The outcome is stored, so later runs call none of them. Each
        gets a thread, and a loser ends when its running step does. The next step waits for that.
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
        """Return the result of a function, or raise `TimeoutError`. This is a `race` against time.

        The time goes on while the job sleeps or waits inside of the function.
        """
        result: T = _unpack(finish(self._timeout(name, seconds, function, args, kwargs)))
        return result

    def sleep(
        self, name: str, /, seconds: Duration = 0, *, former_name: str | None = None, **units: float
    ) -> None:
        """Continue after this time, on any worker. `units` are the keywords of `timedelta`."""
        _unpack(finish(self._sleep(name, _seconds("seconds", seconds, units), former_name)))

    def wait_for(self, name: str, /, timeout: Duration | None = None, **units: float) -> Any:
        """Return the value of the signal `name`, once it is there. This occupies no worker.

        Raise `TimeoutError` after `timeout`, or after the `units` of `timedelta`.
        """
        return _unpack(finish(self._run.wait(Wait.of_one(name, SIGNAL, _timeout(timeout, units)))))

    def wait_for_any(
        self, name: str, signals: Iterable[str], /, timeout: Duration | None = None, **units: float
    ) -> tuple[str, Any]:
        """Return the name and the value of the first of these signals, as `wait_for` does."""
        return tuple(_unpack(finish(self._wait_for_any(name, signals, _timeout(timeout, units)))))

    @overload
    def result_of(self, name: str, handle: _Handle[Awaitable[T]], /) -> T: ...
    @overload
    def result_of(self, name: str, handle: _Handle[T], /) -> T: ...
    @overload
    def result_of(self, name: str, handle: str, /) -> Any: ...
    def result_of(self, name: str, handle: Any, /) -> Any:
        """Return the result of another job of the queue, by handle or id. This occupies no worker.

        Raise `JobFailedError`, `JobCancelledError` or `NoSuchJobError`, as a failure of this step.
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
        """Wait until all these jobs have ended, and return their results. This is one step.

        Raise the error of the first one without a result, or return the errors in their places.
        """
        pending = self._results_of(name, handles, return_exceptions=return_exceptions)
        return list(_unpack(finish(pending)))


class AsyncJob(BaseJob):
    """The job of an `async def` task. It has the same methods as `Job`, but `await` them."""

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
        """Call a function, await its result if need be, and store that. It runs at least once."""
        return _unpack(await self._step(name, function, args, kwargs))

    def step_with(
        self, *, attempts: int = 3, backoff: Duration = 1, max_backoff: Duration = 3600
    ) -> _AsyncStep:
        """Return a `step` with retries, as `Job.step_with` does. Await its call, not this one."""
        retries = _retries(attempts, backoff, max_backoff)

        async def step(name: str, function: Any, /, *args: Any, **kwargs: Any) -> Any:
            return _unpack(await self._step(name, function, args, kwargs, retries))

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
        """Continue after this time, on any worker. `units` are the keywords of `timedelta`."""
        _unpack(await self._sleep(name, _seconds("seconds", seconds, units), former_name))

    async def wait_for(self, name: str, /, timeout: Duration | None = None, **units: float) -> Any:
        """Return the value of the signal `name`, as `Job.wait_for` does."""
        return _unpack(await self._run.wait(Wait.of_one(name, SIGNAL, _timeout(timeout, units))))

    async def wait_for_any(
        self, name: str, signals: Iterable[str], /, timeout: Duration | None = None, **units: float
    ) -> tuple[str, Any]:
        """Return the name and the value of the first of these signals."""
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


def _retries(attempts: int, backoff: Duration, max_backoff: Duration) -> Retries:
    return Retries(attempts, to_seconds("backoff", backoff), to_seconds("max_backoff", max_backoff))


def _takes_former_name(function: Any) -> bool:
    """Return whether a step's function has a parameter that accepts `former_name=`.

    Such a function gets the keyword, because release 2.1 passed all keywords on to the function.
    """
    try:
        signature_of(function).bind_partial(former_name=None)
    except (TypeError, ValueError):
        return function is dict  # which has no signature
    return True


def _seconds(name: str, duration: Duration, units: dict[str, float]) -> float:
    """Return the length of a wait. One that ends in the past ends at once."""
    total = max(0, to_seconds(name, duration) + datetime.timedelta(**units).total_seconds())
    check_number(name, total)
    return total


def _timeout(timeout: Duration | None, units: dict[str, float]) -> float | None:
    if timeout is None and not units:
        return None
    return _seconds("timeout", 0 if timeout is None else timeout, units)
