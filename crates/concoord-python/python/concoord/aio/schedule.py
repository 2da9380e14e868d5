"""The asyncio proxy of a `Schedule`."""

from __future__ import annotations

import asyncio
import functools
import inspect
from concurrent.futures import wait
from typing import TYPE_CHECKING, Any, NoReturn, overload

from concoord._client.aio import Proxy
from concoord._client.existence import remove
from concoord._client.loop_calls import call
from concoord._schedules.calls import (
    CLASS,
    CLOSE_SECONDS,
    NOT_GUARDED,
    BaseRun,
    ScheduleCalls,
    TimeLimitError,
)
from concoord._schedules.rules import Rule, StoredRule, read_rule, stored_task

if TYPE_CHECKING:
    import datetime
    from collections.abc import AsyncIterator, Callable, Mapping, Sequence

    from typing_extensions import Self

    from concoord._client.session import Session
    from concoord._concoord import Client
    from concoord._jobs.tasks import BaseTask
    from concoord._schedules.rules import CatchUp

__all__ = ["Rule", "Run", "Schedule"]


class Schedule(Proxy):
    """`concoord.proxy.schedule.Schedule` for asyncio.

    >>> report = Schedule("127.0.0.1:14000", name="report", cron="0 3 * * *")
    >>> await report.run_forever(send_report)
    """

    __slots__ = ("_calls", "_unset_rule")

    _class = CLASS

    def __init__(
        self,
        bootstrap: str = "",
        timeout: float = 60,
        name: str = "",
        session: Session | Proxy | None = None,
        *,
        every: float | datetime.timedelta | None = None,
        cron: str | None = None,
        timezone: str = "UTC",
        catch_up: CatchUp = True,
        replace: bool = True,
    ) -> None:
        """Check the rule. The first call of a method below, or `async with`, sets it."""
        rule = StoredRule.from_arguments(every, cron, timezone, catch_up=catch_up)
        super().__init__(bootstrap, timeout, name, session)
        self._calls = _AwaitedCalls(self._client)
        self._unset_rule = None if rule is None else (rule, replace)

    async def _set_first_rule(self) -> None:
        if self._unset_rule is not None:
            rule, replace = self._unset_rule
            await self._calls.set_rule(rule, replace=replace)
            self._unset_rule = None

    async def set_rule(
        self,
        *,
        every: float | datetime.timedelta | None = None,
        cron: str | None = None,
        timezone: str = "UTC",
        catch_up: CatchUp = True,
        replace: bool = True,
        task: BaseTask | None = None,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        priority: int = 0,
        key: str | None = None,
    ) -> None:
        """Set the rule. With a `task` of `Jobs`, the cluster starts one job for each due time."""
        rule = StoredRule.required(every, cron, timezone, catch_up=catch_up)
        job = stored_task(self._client.name, task, args, kwargs, priority=priority, key=key)
        await self._set_first_rule()
        await self._calls.set_rule(rule, job, replace=replace)

    async def rule(self) -> Rule | None:
        """Return the rule that the schedule has in the cluster, or None."""
        await self._set_first_rule()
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

    async def pause(self) -> None:
        """Start no run until `resume`. A run that has begun continues."""
        await self._set_first_rule()
        await self._calls.pause()

    async def resume(self) -> None:
        """Continue after `pause`. Due times within the pause get no run."""
        await self._set_first_rule()
        await self._calls.resume()

    async def delete(self) -> bool:
        """Remove the schedule, and return whether it existed. This ends each `run_forever`."""
        self._unset_rule = None
        return await remove(self)

    @overload
    async def take(self, timeout: None = None, *, time_limit: float | None = None) -> Run: ...
    @overload
    async def take(self, timeout: float, *, time_limit: float | None = None) -> Run | None: ...
    async def take(
        self, timeout: float | None = None, *, time_limit: float | None = None
    ) -> Run | None:
        """Wait until this task gets a due time. Return None after `timeout` seconds."""
        await self._set_first_rule()
        return await self._calls.take(functools.partial(Run, self._calls), timeout, time_limit)

    async def run_forever(
        self,
        job: Callable[[Run], object],
        *,
        max_failures: int = 3,
        retry_delay: float = 10,
        time_limit: float | None = None,
    ) -> None:
        """Await `job(run)` for each due time that this task gets, until the proxy is closed.

        The arguments are those of the proxy for threads. A job that exceeds `time_limit` is also
        cancelled. If this task is cancelled during a job, the run is released.
        """
        new_run, limits = (
            functools.partial(Run, self._calls),
            (max_failures, retry_delay, time_limit),
        )
        await self._calls.run_forever(new_run, job, limits, self._set_first_rule)

    async def next_due(self) -> datetime.datetime | None:
        """Return the earliest due time that is not completed; None without a rule, or if paused."""
        rule = await self.rule()
        return None if rule is None else rule.next_due

    def guarded_by(self, holder: Proxy, token: int | None = None) -> NoReturn:
        """Raise `TypeError`. After a lost lock, the guard would refuse `complete` and `release`."""
        raise TypeError(NOT_GUARDED)

    async def _return_session(self) -> None:
        await super()._return_session()
        if futures := self._calls.give_back(self._client):
            await asyncio.to_thread(wait, futures, CLOSE_SECONDS)

    async def __aenter__(self) -> Self:
        """Set the rule, and return the proxy. The end of the `async with` block closes it."""
        await self._set_first_rule()
        return self


class Run(BaseRun):
    """One attempt at a due time: `async with run:` completes it, or releases it after an error."""

    async def complete(self) -> None:
        """Record that the job is done. Raise `LockLost` if this client no longer holds the run."""
        await self._complete()

    async def release(self, delay: float = 0) -> None:
        """Repeat the due time after `delay` seconds. Raise `LockLost` as `complete` does."""
        await self._release(delay)

    async def __aenter__(self) -> Self:
        """Return the run."""
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Complete the run, or release it after an exception."""
        if kind is None:
            await self._complete()
        else:
            self._abandon()


class _AwaitedCalls(ScheduleCalls):
    async def call(self, client: Client, method: str, /, *args: Any, **kwargs: Any) -> Any:
        return await call(client, method, args, kwargs)

    async def _sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def _run_job(
        self, job: Callable[[Any], object], run: BaseRun, limit: float | None
    ) -> None:
        if inspect.isawaitable(result := job(run)):
            work = asyncio.ensure_future(result)
            try:
                await asyncio.wait_for(work, limit)
            except asyncio.TimeoutError as error:
                if work.cancelled():
                    raise TimeLimitError from error
                raise
