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
    from concoord._jobs.client.tasks import BaseTask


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
        """Set the rule of the schedule, and optionally a task to start at each due time.

        >>> from concoord.proxy import Schedule
        >>> monthly = db.get(Schedule, "invoice/bob")
        >>> monthly.set_rule(cron="0 0 1 * *", task=invoice, args=["bob"])
        >>> monthly.rule().task
        'invoice'

        Due times that have already come still get their runs, for up to 100 old rules. The new
        `catch_up` selects among the missed times of each old rule separately. A paused schedule
        stays paused.

        With a `task`, the cluster itself starts one job for each due time, with an id such as
        `invoice/bob@2027-02-01T00:00:00Z`. Such a schedule refuses `take` and `run_forever`. If no
        worker takes the jobs, up to 100 jobs pile up, and further due times count as missed. If the
        schedule can't start a job, it tries again, and the `error` of its `Rule` has the reason.

        To set a `task`, a token needs `--call` for the schedule and for `Jobs/QUEUE.permit_rule`.
        The schedule goes on starting jobs after the token has expired or was revoked.

        Args:
            every: An interval, as for `Schedule`.
            cron: A cron expression, in place of `every`.
            timezone: The time zone of `cron`.
            catch_up: Which of several missed due times get a run, as for `Schedule`.
            replace: Whether this rule replaces a different rule that the schedule has already.
            task: A `Task`, or the name of a task.
            args: The positional arguments of each job. All arguments may take 1 MiB.
            kwargs: The keyword arguments of each job.
            priority: The priority of each job.
            key: The key of each job. Without a key, the jobs of the rule may overlap.
            queue: The name of the task's queue. A `task` that is given by its name needs it.
            per_key: For a `task` that is given by its name: how many jobs with `key` may run at
                once.
        """
        rule = StoredRule.required(every, cron, timezone, catch_up=catch_up)
        name = self._calls.client.name
        job = stored_task(
            name, task, args, kwargs, queue=queue, per_key=per_key, priority=priority, key=key
        )
        return self._calls.end(self._calls.set_rule(rule, job, replace=replace))

    def pause(self) -> Nothing:
        """Start no further run until `Schedule.resume`. A run that has begun continues."""
        return self._calls.end(self._calls.pause())

    def resume(self) -> Nothing:
        """End a pause. The due times within the pause get no run."""
        return self._calls.end(self._calls.resume())

    def guarded_by(self, holder: Any, token: int | None = None) -> NoReturn:
        """Raise `TypeError`, because a schedule can't be guarded.

        After a lost lock, a guard would refuse `Run.complete` and `Run.release`.
        """
        message = "a Schedule can't be guarded: fence the writes of the job with run.token"
        raise TypeError(message)

    def _guarded_copy(self, holder: Any, token: int) -> NoReturn:
        self.guarded_by(holder, token)
