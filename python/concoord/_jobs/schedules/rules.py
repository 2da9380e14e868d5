"""The rule of a schedule: as the cluster stores it, and as programs read it."""

from __future__ import annotations

import dataclasses
import datetime
import time
import zoneinfo
from typing import TYPE_CHECKING, Any, Literal

from concoord._base.duration import Duration, to_seconds
from concoord._base.interface import signature_of
from concoord._base.old_names import keep_old_name
from concoord._concoord import decode, encode_to_store
from concoord._jobs.schedules import cron as _cron
from concoord.exception import TooLargeError
from concoord.object import _timetable
from concoord.object.schedule import check_seconds, job_id

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Self

    from concoord._jobs.client.tasks import BaseTask

CatchUp = bool | Literal["latest"]

ARGUMENTS_BYTES_MAX = 1 << 20
"""The rest of a job's limit is for its results."""


@dataclasses.dataclass
class StoredRule:
    """When a schedule is due. The replicas store it as a dict."""

    every_ms: int | None
    cron: str | None
    timezone: str
    catch_up: CatchUp

    @classmethod
    def from_arguments(
        cls,
        every: Duration | None,
        cron: str | None,
        timezone: str,
        *,
        catch_up: CatchUp,
    ) -> Self | None:
        """Check the arguments of a proxy. Return None if they give no rule."""
        if not isinstance(timezone, str):
            message = f"timezone must be a name such as 'Europe/Berlin', not {timezone!r}"
            raise TypeError(message)
        if isinstance(catch_up, str) and catch_up != "latest":
            message = f"catch_up must be True, False or 'latest', not {catch_up!r}"
            raise ValueError(message)
        if every is not None and cron is not None:
            message = "give either every or cron"
            raise ValueError(message)
        if every is None and cron is None:
            if (timezone, catch_up) != ("UTC", True):
                message = "timezone and catch_up are parts of a rule: give every or cron, too"
                raise ValueError(message)
            return None
        cron = None if cron is None else _cron.expand(str(cron))
        rule = cls(None if every is None else _milliseconds(every), cron, timezone, catch_up)
        # Report an invalid expression or time zone before connecting.
        rule.after(time.time_ns() // 1_000_000)
        return rule

    @classmethod
    def required(
        cls,
        every: Duration | None,
        cron: str | None,
        timezone: str,
        *,
        catch_up: CatchUp,
    ) -> Self:
        """Check arguments that must give a rule."""
        rule = cls.from_arguments(every, cron, timezone, catch_up=catch_up)
        if rule is None:
            message = "give either every or cron"
            raise ValueError(message)
        return rule

    def timetable(self, time_ms: int) -> _timetable.Timetable:
        """Return the timetable from a time on, which is milliseconds since 1970."""
        zone = self._zone()
        if self.every_ms is not None:
            return {"every_ms": self.every_ms}
        return _cron.timetable(str(self.cron), zone, time.gmtime(time_ms // 1000).tm_year)

    def after(self, time_ms: int) -> int:
        """Return the first due time after a time."""
        return _timetable.after(self.timetable(time_ms), time_ms)

    def latest(self, due_ms: int, until_ms: int) -> int:
        """Return the last due time up to `until_ms`, or `due_ms` if none follows that one."""
        return _timetable.latest(self.timetable(due_ms), due_ms, until_ms)

    def to_datetime(self, time_ms: int) -> datetime.datetime:
        """Return a time in the zone of the rule."""
        return datetime.datetime.fromtimestamp(time_ms / 1000, self._zone())

    def _zone(self) -> datetime.tzinfo:
        if self.timezone == "UTC":
            return datetime.UTC
        try:
            return zoneinfo.ZoneInfo(self.timezone)
        except (zoneinfo.ZoneInfoNotFoundError, ValueError, IsADirectoryError):
            message = (
                f"unknown time zone {self.timezone!r}: write it as in 'Europe/Berlin'. If this "
                "host has no time zone data: pip install tzdata"
            )
            raise ValueError(message) from None

    def __str__(self) -> str:
        """Return the rule as the arguments of a proxy."""
        when = f"cron={self.cron!r}" if self.every_ms is None else f"every={self.every_ms / 1000}"
        return f"({when}, timezone={self.timezone!r}, catch_up={self.catch_up!r})"


def _milliseconds(every: object) -> int:
    seconds = to_seconds("every", every)
    if not 0.001 <= seconds <= 1e9:
        message = f"every must be between 0.001 and 1e9 seconds, not {every!r}"
        raise ValueError(message)
    return round(seconds * 1000)


def wait_seconds(name: str, duration: Duration) -> float:
    """Return the seconds of an argument that sets a timer of the schedule."""
    seconds = to_seconds(name, duration)
    check_seconds(name, seconds)
    return seconds


def stored_task(
    name: str,
    task: BaseTask | str | None,
    args: Sequence[Any],
    kwargs: Mapping[str, Any] | None,
    *,
    queue: str | None,
    per_key: int | None,
    priority: int,
    key: str | None,
) -> dict[str, Any] | None:
    """Check the job that the schedule with this name is to start. Return what it stores."""
    if not isinstance(task, str) and (queue, per_key) != (None, None):
        message = "queue and per_key belong to a task that is given by its name"
        raise ValueError(message)
    if task is None:
        if args or kwargs or priority or key is not None:
            message = "args, kwargs, priority and key belong to a job: give task, too"
            raise ValueError(message)
        return None
    # These imports are local, because a schedule without a task does not need them.
    from concoord._jobs.client.tasks import BaseTask
    from concoord.object._jobterms import COUNT_MAX, PRIORITY_MAX, check_name, check_number

    if not isinstance(args, list | tuple):
        message = f"args must be a list or a tuple, not {type(args).__name__}"
        raise TypeError(message)
    # Report each mistake now, and not at the first due time.
    if isinstance(task, BaseTask):
        signature_of(task.function).bind(None, *args, **kwargs or {})
        queue, per_key, task = task.queue, task.per_key, task.name
    elif not isinstance(task, str) or not isinstance(queue, str):
        message = (
            "task must be a function with the decorator task of a Jobs, or a name together with "
            f"queue, not {task!r:.200}"
        )
        raise TypeError(message)
    check_name("the name of a task", task)
    check_name("the name of a queue", queue or "default")
    if per_key is not None:
        check_number("per_key", per_key, 1, COUNT_MAX)
    check_name("the id of a job, which has the name of its schedule,", job_id(name, 1))
    check_number("priority", priority, -PRIORITY_MAX, PRIORITY_MAX)
    if key is not None:
        check_name("the key of a job", key)
    encoded = encode_to_store((tuple(args), dict(kwargs or {})), ARGUMENTS_BYTES_MAX)
    if encoded is None:
        raise TooLargeError("the arguments of a rule may take 1 MiB, and these take more")
    job = {"task": task, "encoded": encoded, "priority": priority}
    if key is not None and per_key is None:
        return {"queue": queue, **job, "key": key}
    return {"queue": queue, **job, "key": key, "per_key": per_key or 1}


@dataclasses.dataclass(frozen=True)
class Rule:
    """The rule that a schedule has in the cluster, with its next due time.

    >>> from concoord.proxy import Schedule
    >>> rule = db.get(Schedule, "report", every="1h").rule()
    >>> rule.name, rule.every, rule.paused
    ('report', datetime.timedelta(seconds=3600), False)
    """

    name: str
    """The name of the schedule."""
    every: datetime.timedelta | None
    """The interval, or None for a cron expression."""
    cron: str | None
    """The cron expression. A nickname is replaced by its fields."""
    timezone: str
    """The name of the time zone."""
    catch_up: CatchUp
    """Which of the missed due times run."""
    paused: bool
    """Whether `pause` has stopped the schedule."""
    next_due: datetime.datetime | None
    """The earliest due time that is not completed; None while the schedule is paused."""
    queue: str | None = None
    """The name of the `Jobs` in which each due time starts a job, if it does."""
    task: str | None = None
    """The name of that job's task."""
    args: tuple[Any, ...] = ()
    """The positional arguments of that job."""
    kwargs: dict[str, Any] = dataclasses.field(default_factory=dict)
    """The keyword arguments of that job."""
    priority: int = 0
    """The priority of that job."""
    key: str | None = None
    """The key of that job, for the task's limit `per_key`."""
    error: str | None = None
    """Why the job of `next_due` could not be started. The schedule tries it again."""


def read_rule(name: str, status: dict[str, Any]) -> Rule | None:
    """Return the rule in the status of a schedule."""
    if status["rule"] is None:
        return None
    stored, paused = StoredRule(**status["rule"]), status["paused"]
    every = None if stored.every_ms is None else datetime.timedelta(milliseconds=stored.every_ms)
    next_due = None if paused else stored.to_datetime(status["due_ms"])
    rule = Rule(name, every, stored.cron, stored.timezone, stored.catch_up, paused, next_due)
    if not (job := status["task"]):
        return rule
    args, kwargs = decode(job["encoded"])
    options = {field: job[field] for field in ("queue", "task", "priority", "key")}
    return dataclasses.replace(rule, **options, args=args, kwargs=kwargs, error=status["error"])


keep_old_name(__name__)
