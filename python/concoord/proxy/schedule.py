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
    from typing import Self

    from concoord._base.duration import Duration
    from concoord._client.session import Session
    from concoord._concoord import Client
    from concoord._jobs.schedules.rules import CatchUp

__all__ = ["Rule", "Run", "Schedule"]

_NOT_AWAITED = "run_forever does not await its job: use concoord.aio.schedule.Schedule"


class Schedule(BaseSchedule[None], Proxy):
    """Runs work at certain times, each time in one of any number of processes.

    >>> from concoord.proxy import Schedule
    >>> report = db.get(Schedule, "report", cron="0 3 * * *", timezone="Europe/Berlin")
    >>> report.next_due().hour
    3

    A schedule has a rule, from which its due times follow. Each due time goes to one client, as a
    `Run`. If that client dies before it completes the run, another client gets the same due time.
    The next due time is not assigned until the current one is completed.

    Each due time is completed once, but its work may start more than once. A process that was
    paused may even continue an old attempt, so fence your writes with the run's `token`. Due times
    follow the clocks of the replicas. After these clocks have jumped, a run may begin ten seconds
    late.

    If daylight saving time skips a fixed time such as `30 2 * * *`, the work is due when the clocks
    change, and a repeated time is due once. With a minute or an hour that begins with `*`, a
    skipped time is not due, and a repeated time is due twice. The rule stores the clock changes of
    the next 50 years, so set it again if a law changes the time zone.

    Folders and `concoord dev` have the class `Schedule`. Add the class to another cluster with
    `concoord upgrade Schedule`.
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
        """Connect to the replicas, and set the rule of the schedule.

        Without `every` and `cron`, the proxy uses the rule that the schedule has already.

        Args:
            bootstrap: The addresses of the replicas, as `Proxy` takes them.
            timeout: The longest wait for the reply to a call.
            name: The name of the schedule.
            session: A `Session` to borrow, in place of `bootstrap`.
            every: An interval, as a `Duration`. The due times are its multiples since 1970, so
                `every="1h"` is due at each full hour of UTC.
            cron: An expression such as `"30 3 * * MON-FRI"` or `"@daily"`. With six fields, the
                first field is the second. This option needs the package `cronsim`, and six fields
                need its version 2.7. `@reboot` and `CRON_TZ=` are not supported.
            timezone: The time zone of `cron` and of a run's `due`, such as `"Europe/Berlin"`.
            catch_up: Which of several missed due times get a run: with True all, with False only
                the oldest, and with `"latest"` only the newest.
            replace: Whether this rule replaces a different rule that the schedule has already. Pass
                False if a restart of your program must not undo a `Schedule.set_rule`.
        """
        rule = StoredRule.from_arguments(every, cron, timezone, catch_up=catch_up)
        super().__init__(bootstrap, timeout, name, session)
        self._calls = _BlockingCalls(self._client, rule, replace=replace)
        finish(self._calls.set_first_rule())

    def rule(self) -> Rule | None:
        """Return the `Rule` that the schedule has in the cluster, or `None` if it has no rule."""
        return finish(self._calls.rule())

    @classmethod
    def rules(cls, session: Session, prefix: str = "", after: str | None = None) -> Iterator[Rule]:
        """Yield the `Rule` of each schedule, in the order of the schedules' names.

        Args:
            session: The `Session` of the folder or the cluster.
            prefix: Yield only the schedules whose names start with this text.
            after: Yield only the schedules after this name.
        """
        for name in session.objects(cls, prefix, after):
            if rule := read_rule(name, session._client.object(cls, name).call("status")):  # noqa: SLF001 - of this package
                yield rule

    def delete(self) -> bool:
        """Remove the schedule. Each `Schedule.run_forever` of this schedule ends.

        Returns:
            Whether the schedule existed.
        """
        return remove(self)

    @overload
    def take(self, timeout: None = None, *, time_limit: Duration | None = None) -> Run: ...
    @overload
    def take(self, timeout: Duration, *, time_limit: Duration | None = None) -> Run | None: ...
    def take(
        self, timeout: Duration | None = None, *, time_limit: Duration | None = None
    ) -> Run | None:
        """Wait until this thread gets a due time. Waiting callers get due times in turn.

        >>> from concoord.proxy import Schedule
        >>> with db.get(Schedule, "clean up", every=1).take() as run:
        ...     print("attempt", run.attempt)
        attempt 1

        Args:
            timeout: The longest wait, as a `Duration`. By default, there is no limit.
            time_limit: The `Duration` after which a run that has not ended is lost. The due time of
                a lost run is assigned again.

        Returns:
            A `Run`, or `None` after `timeout`.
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
        """Call a function for each due time that this thread gets, until the proxy is closed.

        While the cluster is unreachable or above a quota, or the token is invalid, the method tries
        again each second, and reads the token's file again. Such trouble and the failures of `job`
        go to the logger `concoord.schedule`. The method logs the class and the frames of an
        exception, but not its text, which may contain an argument. That logger has the text at the
        level DEBUG.

        Args:
            job: A function that takes the `Run`.
            max_failures: After this many failed attempts, the schedule continues with the next due
                time. If the last attempt ended by the death of its process or by the time limit,
                one more attempt follows.
            retry_delay: The `Duration` after which a due time is assigned again if `job` has raised
                an exception. After a death or the time limit, the due time is assigned at once.
            time_limit: The `Duration` after which an attempt counts as failed, although its thread
                continues. Without a limit, a function that hangs blocks the schedule.

        Raises:
            ObjectRemovedError: The schedule was removed.
            TypeError: `job` is an `async def`, which needs an `aio.Schedule`.
        """
        if inspect.iscoroutinefunction(job):
            raise TypeError(_NOT_AWAITED)
        limits = max_failures, retry_delay, time_limit
        finish(self._calls.run_forever(functools.partial(Run, self), job, limits))

    def next_due(self) -> datetime.datetime | None:
        """Return the earliest due time that is not completed.

        Returns:
            A `datetime`, or `None` if the schedule is paused or has no rule.
        """
        rule = self.rule()
        return None if rule is None else rule.next_due

    async def _return_session(self) -> None:
        await super()._return_session()
        wait(self._calls.give_back(self._client), CLOSE_SECONDS)


class Run(BaseRun[None]):
    """One attempt at a due time. `Schedule.take` returns a run.

    >>> from concoord.proxy import Schedule
    >>> schedule = db.get(Schedule, "clean up", every=1)
    >>> first = schedule.take()
    >>> first.release()
    >>> second = schedule.take()
    >>> second.due == first.due, second.attempt
    (True, 2)
    >>> second.complete()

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
