"""The methods that the proxies of a `Schedule` and their runs share.

`Nothing` is the result of such a method: `None` for threads, and a coroutine for asyncio.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Generic, NoReturn

from concoord._client.background import send_in_background
from concoord._schedules.calls import Nothing, ScheduleCalls
from concoord._schedules.rules import CatchUp, StoredRule, stored_task, wait_seconds
from concoord.exception import LockLost, SessionExpiredError

if TYPE_CHECKING:
    import datetime
    from collections.abc import Mapping, Sequence

    from concoord._duration import Duration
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
        task: BaseTask | None = None,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        priority: int = 0,
        key: str | None = None,
    ) -> Nothing:
        """Set the rule, as the constructor does. Due times that have come still get their runs.

        With a `task` of `Jobs`, the cluster itself starts one job for each due time, as
        `task.start(*args, **kwargs, priority=priority, key=key)` would. No proxy needs to be open.
        """
        rule = StoredRule.required(every, cron, timezone, catch_up=catch_up)
        job = stored_task(self._calls.client.name, task, args, kwargs, priority=priority, key=key)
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


class BaseRun(Generic[Nothing]):
    """What the runs of both proxies share."""

    due: datetime.datetime
    """The due time, in the time zone of the schedule. It is the same for all attempts."""
    token: int
    """The fencing token. It is greater than those of all earlier runs of this schedule."""
    attempt: int
    """The number of this attempt, from 1. Attempts of clients that died waiting count, too."""
    failures: int
    """How many earlier attempts were released, exceeded their time limit, or died in the job."""

    def __init__(
        self, calls: ScheduleCalls[Nothing], reply: dict[str, Any], request_id: int
    ) -> None:
        """Decode the reply of the replicas."""
        rule = StoredRule(**reply["rule"])
        self.due = rule.to_datetime(reply["due_ms"])
        self.token = reply["token"]
        self.attempt = reply["attempt"]
        self.failures = reply["failures"]
        self._next_due_ms = rule.after(reply["due_ms" if rule.catch_up else "now_ms"])
        self._time_limit = reply.get("time_limit")
        self._calls, self._client, self._request_id = calls, calls.client, request_id
        self._process = os.getpid()
        self._has_ended = False

    def complete(self) -> Nothing:
        """Record that the job is done. The schedule continues with its next due time.

        Raise `LockLost` if this client no longer holds the run. Another client then repeats the due
        time. After other errors, the proxy continues to send the completion in the background.
        """
        return self._calls.end(self._complete())

    def release(self, delay: Duration = 0) -> Nothing:
        """Repeat the due time after `delay`. Raise `LockLost` as `complete` does."""
        return self._calls.end(self._release(delay))

    async def _complete(self) -> None:
        await self._end("complete", self._next_due_ms)

    async def _release(self, delay: Duration) -> None:
        await self._end("release", wait_seconds("delay", delay))

    def _abandon(self) -> None:
        """Release the run without waiting, so that an exception of its block is not delayed."""
        if self._is_open():
            send_in_background(self._client, "release", self.token)
            self._calls.open_requests.pop(self._request_id, None)

    def _is_open(self) -> bool:
        # A forked child must not end the run of its parent.
        return not self._has_ended and self._process == os.getpid()

    async def _end(self, method: str, argument: float) -> None:
        if not self._is_open():
            return
        self._has_ended = True
        self._calls.open_requests.pop(self._request_id, None)
        try:
            is_valid = await self._calls.call(self._client, method, self.token, argument)
        except SessionExpiredError as error:
            message = f"{self!r} may be assigned again: the session of this client has ended"
            raise LockLost(message, "session ended") from error
        except BaseException:
            send_in_background(self._client, method, self.token, argument)
            raise
        if is_valid is None:
            message = f"{self!r} has lost its schedule, which was removed"
            raise LockLost(message, "released")
        if not is_valid:
            cause = (
                "was lost" if self._time_limit is None else "exceeded its time limit or was lost"
            )
            message = f"{self!r} {cause} before it ended, so its due time is assigned again"
            raise LockLost(message, "session ended" if self._time_limit is None else "released")

    def __repr__(self) -> str:
        """Return the name of the schedule, the due time and the attempt."""
        return f"<Run of {self._client.name!r} due {self.due}, attempt {self.attempt}>"
