"""The proxy of a `Schedule`. It computes the due times, and the replicas assign them."""

from __future__ import annotations

import functools
import inspect
import time
from concurrent.futures import wait
from typing import TYPE_CHECKING, Any, overload

from concoord._client.blocking import finish
from concoord._client.existence import remove
from concoord._client.proxy import Proxy
from concoord._jobs.schedules.calls import (
    CLASS,
    CLOSE_SECONDS,
    BaseRun,
    NotAwaitedError,
    ScheduleCalls,
)
from concoord._jobs.schedules.proxies import BaseSchedule
from concoord._jobs.schedules.rules import Rule, StoredRule, read_rule

if TYPE_CHECKING:
    import datetime
    from collections.abc import Callable, Coroutine, Iterator

    from typing_extensions import Self

    from concoord._base.duration import Duration
    from concoord._client.session import Session
    from concoord._concoord import Client
    from concoord._jobs.schedules.rules import CatchUp

__all__ = ["Rule", "Run", "Schedule"]

_NOT_AWAITED = "run_forever does not await its job: use concoord.aio.schedule.Schedule"


class Schedule(BaseSchedule[None], Proxy):
    """A job that runs at certain times, on one of any number of clients.

    >>> report = Schedule("127.0.0.1:14000", name="report", cron="0 3 * * *")
    >>> report.run_forever(lambda run: print("report for", run.due))

    Each due time goes to one client. If that client dies before it completes the run, another one
    gets the same due time. The next due time is not assigned until the current one is completed.

    The replicas must host the class: `-o concoord.object.schedule.Schedule`.
    """

    __slots__ = ("_calls",)

    _class = CLASS

    def __init__(
        self,
        bootstrap: str = "",
        timeout: Duration = 60,
        name: str = "",
        session: Session | None = None,
        *,
        every: Duration | None = None,
        cron: str | None = None,
        timezone: str = "UTC",
        catch_up: CatchUp = True,
        replace: bool = True,
    ) -> None:
        """Connect to the replicas, as `Proxy` does, and set the rule of the schedule.

        - `every`: an interval, such as `"15m"`. The due times are its multiples since 1970, so
          `every="1h"` is due at each full hour of UTC.
        - `cron`: an expression such as `"30 3 * * MON-FRI"` or `"@daily"`. With six fields, the
          first is the second. It needs the package `cronsim`.
        - `timezone`: the zone of `cron` and of `Run.due`, such as `"Europe/Berlin"`.
        - `catch_up`: whether each missed due time gets a run. If False, only the oldest one does,
          and with `"latest"` only the newest one.
        - `replace`: whether the rule replaces a different rule that the schedule has already.

        Without `every` and `cron`, the proxy uses the rule that another one has set.
        """
        rule = StoredRule.from_arguments(every, cron, timezone, catch_up=catch_up)
        super().__init__(bootstrap, timeout, name, session)
        self._calls = _BlockingCalls(self._client, rule, replace=replace)
        finish(self._calls.set_first_rule())

    def rule(self) -> Rule | None:
        """Return the rule that the schedule has in the cluster, or None."""
        return finish(self._calls.rule())

    @classmethod
    def rules(cls, session: Session, prefix: str = "", after: str | None = None) -> Iterator[Rule]:
        """Yield the rules of all schedules in the order of their names, as `Session.objects`."""
        for name in session.objects(cls, prefix, after):
            if rule := read_rule(name, session._client.object(cls, name).call("status")):  # noqa: SLF001 - of this package
                yield rule

    def delete(self) -> bool:
        """Remove the schedule, and return whether it existed. This ends each `run_forever`."""
        return remove(self)

    @overload
    def take(self, timeout: None = None, *, time_limit: Duration | None = None) -> Run: ...
    @overload
    def take(self, timeout: Duration, *, time_limit: Duration | None = None) -> Run | None: ...
    def take(
        self, timeout: Duration | None = None, *, time_limit: Duration | None = None
    ) -> Run | None:
        """Wait until this thread gets a due time. Return None after `timeout`.

        Waiting callers get due times in turn. A run that has not ended after `time_limit`
        is lost, and its due time is assigned again.
        """
        return finish(self._calls.take(functools.partial(Run, self), timeout, time_limit))

    def run_forever(
        self,
        job: Callable[[Run], object],
        *,
        max_failures: int = 3,
        retry_delay: Duration = 10,
        time_limit: Duration | None = None,
    ) -> None:
        """Call `job(run)` for each due time that this thread gets, until the proxy is closed.

        If `job` raises an exception, the due time is assigned again after `retry_delay`. If
        its process dies, or it takes more than `time_limit`, that happens at once. After
        `max_failures` such attempts, the schedule continues with the next due time instead. If the
        last attempt ended by a death or the time limit, one more follows.

        Failures, refusals by a quota or for an invalid token, and the loss of contact with the
        cluster are logged to `concoord.schedule`. If the schedule is removed, this raises
        `ObjectRemovedError`.
        """
        if inspect.iscoroutinefunction(job):
            raise TypeError(_NOT_AWAITED)
        limits = max_failures, retry_delay, time_limit
        finish(self._calls.run_forever(functools.partial(Run, self), job, limits))

    def next_due(self) -> datetime.datetime | None:
        """Return the earliest due time that is not completed; None without a rule, or if paused."""
        rule = self.rule()
        return None if rule is None else rule.next_due

    async def _return_session(self) -> None:
        await super()._return_session()
        wait(self._calls.give_back(self._client), CLOSE_SECONDS)


class Run(BaseRun[None]):
    """One attempt at a due time.

    The end of a `with` block completes the run. If the block raises an exception, the run is
    released instead.
    """

    def __init__(self, schedule: Schedule, reply: dict[str, Any], request_id: int = -1) -> None:
        """Decode the reply of the replicas. Programs get runs from `Schedule.take`."""
        super().__init__(schedule._calls, reply, request_id)  # noqa: SLF001 - of this module

    def __enter__(self) -> Self:
        """Return the run."""
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Complete the run, or release it after an exception."""
        if kind is None:
            self.complete()
        else:
            self._abandon()


class _BlockingCalls(ScheduleCalls[None]):
    def end(self, coroutine: Coroutine[Any, Any, None]) -> None:
        finish(coroutine)

    async def call(self, client: Client, method: str, /, *args: Any, **kwargs: Any) -> Any:
        return client.call(method, *args, **kwargs)

    async def _sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - there is no event loop

    async def _run_job(self, job: Callable[[Any], object], run: Any, _: float | None) -> None:
        if inspect.iscoroutine(result := job(run)):
            result.close()
            raise NotAwaitedError(_NOT_AWAITED)
