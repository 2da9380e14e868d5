"""The methods that the proxies of a `Schedule` share.

`Nothing` is the result of such a method: `None` for threads, and a coroutine for asyncio.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, NoReturn

from concoord._jobs.schedules.calls import Nothing, ScheduleCalls
from concoord._jobs.schedules.rules import CatchUp, StoredRule, stored_task

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from concoord._base.duration import Duration
    from concoord._jobs.tasks import BaseTask


class BaseSchedule(Generic[Nothing]):
    """What both proxies share."""

    __slots__ = ()

    _calls: ScheduleCalls[Nothing]

    def set_rule(
        self,
        *,
        every: Duration | None = None,
        cron: str | None = None,
        timezone: str = "UTC",
        catch_up: CatchUp = True,
        replace: bool = True,
        task: BaseTask | str | None = None,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        priority: int = 0,
        key: str | None = None,
        queue: str | None = None,
        per_key: int | None = None,
    ) -> Nothing:
        """Set the rule, as the constructor does. Due times that have come still get their runs.

        With a `task` of `Jobs`, the cluster itself starts one job for each due time, as
        `task.start(*args, **kwargs, priority=priority, key=key)` would. No proxy needs to be open.
        The name of a task needs `queue`, and takes `per_key`.
        """
        rule = StoredRule.required(every, cron, timezone, catch_up=catch_up)
        name = self._calls.client.name
        job = stored_task(
            name, task, args, kwargs, queue=queue, per_key=per_key, priority=priority, key=key
        )
        return self._calls.end(self._calls.set_rule(rule, job, replace=replace))

    def pause(self) -> Nothing:
        """Start no run until `resume`. A run that has begun continues."""
        return self._calls.end(self._calls.pause())

    def resume(self) -> Nothing:
        """Continue after `pause`. Due times within the pause get no run."""
        return self._calls.end(self._calls.resume())

    def guarded_by(self, holder: Any, token: int | None = None) -> NoReturn:
        """Raise `TypeError`. After a lost lock, the guard would refuse `complete` and `release`."""
        message = "a Schedule can't be guarded: fence the writes of the job with run.token"
        raise TypeError(message)

    def _guarded_copy(self, holder: Any, token: int) -> NoReturn:
        self.guarded_by(holder, token)
