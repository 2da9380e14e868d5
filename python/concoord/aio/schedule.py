"""The asyncio proxy of a `Schedule`."""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import Coroutine
from concurrent.futures import wait
from typing import TYPE_CHECKING, Any, overload

from concoord._client.aio import Proxy
from concoord._client.existence import remove
from concoord._client.loop_calls import call
from concoord._jobs.schedules.calls import (
    CLASS,
    CLOSE_SECONDS,
    BaseRun,
    ScheduleCalls,
    TimeLimitError,
)
from concoord._jobs.schedules.proxies import BaseSchedule
from concoord._jobs.schedules.rules import Rule, StoredRule, read_rule

if TYPE_CHECKING:
    import datetime
    from collections.abc import AsyncIterator, Callable
    from typing import Self

    from concoord._base.duration import Duration
    from concoord._client.session import Session
    from concoord._concoord import Client
    from concoord._jobs.schedules.rules import CatchUp

__all__ = ["Rule", "Run", "Schedule"]


_Reply = Coroutine[Any, Any, None]


class Schedule(BaseSchedule[_Reply], Proxy):
    """A `Schedule` for asyncio. Await each of its methods.

    >>> from concoord.aio import Schedule
    >>> async def main():
    ...     report = Schedule(session=db, name="report", cron="0 3 * * *")
    ...     return (await report.next_due()).hour
    >>> asyncio.run(main())
    3

    Loop over `rules` with `async for`.
    """

    __slots__ = ("_calls",)

    _class = CLASS

    def __init__(
        self,
        bootstrap: str = "",
        timeout: Duration = 60,
        name: str = "",
        session: Session | Proxy | None = None,
        *,
        every: Duration | None = None,
        cron: str | None = None,
        timezone: str = "UTC",
        catch_up: CatchUp = True,
        replace: bool = True,
    ) -> None:
        """Check the rule. The first call of a method, or `async with`, stores the rule."""
        rule = StoredRule.from_arguments(every, cron, timezone, catch_up=catch_up)
        super().__init__(bootstrap, timeout, name, session)
        self._calls = _AwaitedCalls(self._client, rule, replace=replace)

    async def rule(self) -> Rule | None:
        """Return the rule that the schedule has in the cluster, or None."""
        return await self._calls.rule()

    @classmethod
    async def rules(
        cls, session: Session, prefix: str = "", after: str | None = None
    ) -> AsyncIterator[Rule]:
        """Yield the rules of all schedules in the order of their names, for `async for`."""
        async for name in session.objects(cls, prefix, after):
            client = session._client.object(cls, name)  # noqa: SLF001 - of this package
            if rule := read_rule(name, await call(client, "status", (), {})):
                yield rule

    async def delete(self) -> bool:
        """Remove the schedule, and return whether it existed. This ends each `run_forever`."""
        self._calls.first_rule = None
        return await remove(self)

    @overload
    async def take(self, timeout: None = None, *, time_limit: Duration | None = None) -> Run: ...
    @overload
    async def take(
        self, timeout: Duration, *, time_limit: Duration | None = None
    ) -> Run | None: ...
    async def take(
        self, timeout: Duration | None = None, *, time_limit: Duration | None = None
    ) -> Run | None:
        """Wait until this task gets a due time. Return None after `timeout`."""
        return await self._calls.take(functools.partial(Run, self._calls), timeout, time_limit)

    async def run_forever(
        self,
        job: Callable[[Run], object],
        *,
        max_failures: int = 3,
        retry_delay: Duration = 10,
        time_limit: Duration | None = None,
    ) -> None:
        """Await `job(run)` for each due time that this task gets, until the proxy is closed.

        The parameters are those of `Schedule.run_forever`. A job that exceeds `time_limit` is also
        cancelled. If this task is cancelled during a job, the run is released.
        """
        limits = max_failures, retry_delay, time_limit
        await self._calls.run_forever(functools.partial(Run, self._calls), job, limits)

    async def next_due(self) -> datetime.datetime | None:
        """Return the earliest due time that is not completed; None without a rule, or if paused."""
        rule = await self.rule()
        return None if rule is None else rule.next_due

    async def _return_session(self) -> None:
        await super()._return_session()
        if futures := self._calls.give_back(self._client):
            await asyncio.to_thread(wait, futures, CLOSE_SECONDS)

    async def __aenter__(self) -> Self:
        """Set the rule, and return the proxy. The end of the `async with` block closes it."""
        await self._calls.set_first_rule()
        return self


class Run(BaseRun[_Reply]):
    """A `Run` for asyncio. `async with` completes the run, or releases it after an exception.

    >>> from concoord.aio import Schedule
    >>> async def main():
    ...     schedule = Schedule(session=db, name="clean up", every=1)
    ...     async with await schedule.take() as run:
    ...         return run.attempt
    >>> asyncio.run(main())
    1
    """

    async def __aenter__(self) -> Self:
        """Return the run."""
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Complete the run, or release it after an exception."""
        if kind is None:
            await self._complete()
        else:
            self._abandon()


class _AwaitedCalls(ScheduleCalls[_Reply]):
    def end(self, coroutine: _Reply) -> _Reply:
        return coroutine

    async def call(self, client: Client, method: str, /, *args: Any, **kwargs: Any) -> Any:
        return await call(client, method, args, kwargs)

    async def _sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def _run_job(self, job: Callable[[Any], object], run: Any, limit: float | None) -> None:
        if not inspect.isawaitable(result := job(run)):
            return
        if limit is None:
            await result
            return
        work = asyncio.ensure_future(result)
        try:
            await asyncio.wait_for(work, limit)
        except TimeoutError as error:
            if work.cancelled():
                raise TimeLimitError from error
            raise
