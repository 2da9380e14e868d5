"""What the proxies of a `Schedule` do, for threads and for asyncio.

It is written once, as coroutines. They suspend only in the methods `call`, `_sleep` and `_run_job`
of a subclass. Those for threads block instead, so `finish` runs a coroutine without an event loop.
"""

from __future__ import annotations

import abc
import contextlib
import itertools
import logging
import os
import secrets
import time
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from concoord._base.old_names import keep_old_name
from concoord._base.ready_made import JOBS
from concoord._client.background import NO_REPLY, send_in_background
from concoord._jobs.failure_log import log_failure
from concoord._jobs.schedules.rules import Rule, StoredRule, read_rule, wait_seconds
from concoord.exception import (
    AccessDeniedError,
    ClosedError,
    LockLost,
    ObjectRemovedError,
    QuotaError,
    SessionExpiredError,
)
from concoord.object.schedule import TIME_MAX_MS, no_runs_error

if TYPE_CHECKING:
    import datetime
    from collections.abc import Callable, Coroutine, Iterator
    from concurrent.futures import Future

    from concoord._base.duration import Duration
    from concoord._concoord import Client

Nothing = TypeVar("Nothing")
R = TypeVar("R", bound="BaseRun[Any]")

CLASS = "concoord.object.schedule.Schedule"

CLOSE_SECONDS = 5
"""How long closing waits until the cluster has taken back the runs of a borrowed session."""

_RECONNECT_SECONDS = 1
"""How long `run_forever` waits after it has lost contact with the cluster, or was refused."""

_SKIP_INTERVAL_MS = 5000
"""Within this time, one `take` skips to the latest due time only once."""

_log = logging.getLogger("concoord.schedule")


class _Queue:
    """A minimal stand-in for the proxy class of `Jobs`. `Client.object` needs only its `_class`."""

    _class = JOBS


class NotAwaitedError(TypeError):
    """A proxy for threads got a job that returns a coroutine. This error ends `run_forever`."""


class TimeLimitError(Exception):
    """A job was cancelled at its time limit. That counts like the death of the job's process."""


def _leads_ms() -> Iterator[int]:
    """Yield, for each attempt to set a rule, how far in the future its first due time must be.

    The schedule may refuse a due time that has passed. If the period is shorter than a round trip,
    the next due time has always passed on arrival, so later attempts choose a later due time.
    """
    yield from (0, 0)
    yield from (2**power for power in range(16))
    yield from itertools.repeat(60_000)


class ScheduleCalls(abc.ABC, Generic[Nothing]):
    """The calls of one proxy, and what it remembers between them."""

    def __init__(self, client: Client, rule: StoredRule | None, *, replace: bool) -> None:
        """Use the client of the proxy, and the rule of its constructor."""
        self.client = client
        self.first_rule, self._first_replaces = rule, replace
        """The rule of the constructor, until it is set."""
        self.open_requests: dict[int, int] = {}
        """By request id, the process id for each `take` that waits or whose run has not ended.

        A forked child uses the process id to leave the requests of its parent alone.
        """
        self._is_returned = False
        self._has_seen_rule = False
        self._skipped_ms = 0
        """When `take` last skipped to the latest due time. It is 0 once `take` returns a run."""
        self._own_rule: StoredRule | None = None
        self._reported_rule: StoredRule | None = None

    @abc.abstractmethod
    def end(self, coroutine: Coroutine[Any, Any, None]) -> Nothing:
        """Run a coroutine, or return it for the caller to await."""

    @abc.abstractmethod
    async def call(self, client: Client, method: str, /, *args: Any, **kwargs: Any) -> Any:
        """Call a method of the object."""

    @abc.abstractmethod
    async def _sleep(self, seconds: float) -> None: ...

    @abc.abstractmethod
    async def _run_job(
        self, job: Callable[[R], object], run: R, limit: float | None, /
    ) -> None: ...

    async def set_first_rule(self) -> None:
        """Define the rule of the constructor, unless that is done."""
        if self.first_rule is not None:
            await self._define(self.first_rule, None, replace=self._first_replaces)
            self.first_rule = None

    async def set_rule(
        self, rule: StoredRule, task: dict[str, Any] | None, *, replace: bool
    ) -> None:
        """Define the rule, and the job to start for each of its due times."""
        await self.set_first_rule()
        await self._define(rule, task, replace=replace)

    async def _define(
        self, rule: StoredRule, task: dict[str, Any] | None, *, replace: bool
    ) -> None:
        status = await self.call(self.client, "status")
        leads_ms = _leads_ms()
        # Repeat if the schedule has changed between the calls, or the due time has passed.
        while replace or status["rule"] is None:
            start_ms = await self.call(self.client, "now") + next(leads_ms)
            arguments = vars(rule), rule.after(start_ms)
            if task is None:
                is_defined = await self.call(self.client, "define", *arguments, replace=replace)
            else:
                options = {"replace": replace, "earlier": await self._earlier_timetables(status)}
                table = rule.timetable(start_ms)
                is_defined = await self._define_task(arguments, task, table, options)
            if is_defined:
                if status["rule"] not in (None, vars(rule)):
                    message = "the schedule %r has the rule %s instead of %s"
                    _log.info(message, self.client.name, rule, StoredRule(**status["rule"]))
                break
            status = await self.call(self.client, "status")
        self._has_seen_rule, self._own_rule = True, rule if replace else None

    async def _define_task(self, rule: Any, task: dict[str, Any], table: Any, options: Any) -> Any:
        async def define() -> Any:
            await self.call(self.client.object(_Queue, task["queue"]), "permit_rule")
            return await self.call(self.client, "define", *rule, task, table, **options)

        # The permit ends with its session, which may happen between these calls.
        with contextlib.suppress(AccessDeniedError):
            return await define()
        return await define()

    async def _earlier_timetables(self, status: dict[str, Any]) -> list[tuple[Any, Any]]:
        """Compute what the cluster needs to start jobs for the missed due times."""
        if status["rule"] is None or status["task"] is not None:
            return []
        rules = await self.call(self.client, "untimed_rules")
        return [(each, StoredRule(**each).timetable(status["due_ms"])) for each in rules]

    async def rule(self) -> Rule | None:
        """Read the rule."""
        return read_rule(self.client.name, await self._status())

    async def _status(self) -> dict[str, Any]:
        await self.set_first_rule()
        status: dict[str, Any] = await self.call(self.client, "status")
        return status

    async def pause(self) -> None:
        """Pause the schedule."""
        await self._stored_rule("pause")
        while not await self.call(self.client, "pause"):
            await self._stored_rule("pause")

    async def resume(self) -> None:
        """Continue with the next due time from now on."""
        leads_ms = _leads_ms()
        is_resumed = False
        while not is_resumed:
            rule = await self._stored_rule("resume")
            due_ms = rule.after(await self.call(self.client, "now") + next(leads_ms))
            is_resumed = await self.call(self.client, "resume", vars(rule), due_ms)

    async def _stored_rule(self, action: str) -> StoredRule:
        status = await self._status()
        if status["rule"] is None:
            message = f"there is no schedule {self.client.name!r} to {action}"
            raise LookupError(message)
        return StoredRule(**status["rule"])

    async def take(
        self,
        new_run: Callable[[dict[str, Any], int], R],
        timeout: Duration | None,
        time_limit: Duration | None,
        *,
        ends_at_removal: bool = False,
    ) -> R | None:
        """Wait for a due time. `new_run` gets the reply and the id of its request."""
        timeout = None if timeout is None else wait_seconds("timeout", timeout)
        time_limit = None if time_limit is None else wait_seconds("time_limit", time_limit)
        start, remaining = time.monotonic(), timeout
        while True:
            self._check_status(await self._status(), ends_at_removal=ends_at_removal)
            needs_rule = ends_at_removal and self._has_seen_rule
            request_id, client, reply = secrets.randbits(63), self.client, None
            try:
                self.open_requests[request_id] = os.getpid()
                reply = await self.call(
                    client, "take", request_id, remaining, needs_rule=needs_rule
                )
                if self._is_returned:
                    message = "the proxy is closed"
                    raise ClosedError(message)
                if reply is not None and await self._begin(client, reply, time_limit):
                    return new_run(reply, request_id)
            except BaseException as error:
                # The cluster may have assigned the run, and the caller does not get it.
                is_over = isinstance(error, QuotaError | ObjectRemovedError | ClosedError)
                is_over |= str(error) == str(no_runs_error(client.name))
                if reply is not None or not is_over:
                    send_in_background(client, "cancel", request_id)
                self.open_requests.pop(request_id, None)
                raise
            del self.open_requests[request_id]
            if reply is None:
                return None
            if timeout is not None:
                remaining = max(0, timeout - (time.monotonic() - start))

    def _check_status(self, status: dict[str, Any], *, ends_at_removal: bool) -> None:
        if status["task"]:
            raise no_runs_error(self.client.name)
        if status["rule"] is not None:
            self._see_rule(StoredRule(**status["rule"]))
        elif ends_at_removal and self._has_seen_rule:
            message = f"the schedule {self.client.name!r} was removed"
            raise ObjectRemovedError(message)

    def _see_rule(self, rule: StoredRule) -> None:
        """Warn once if another client has replaced the rule of this proxy."""
        if self._own_rule not in (None, rule) and rule != self._reported_rule:
            message = "the schedule %r follows the rule %s of another client, and not this one's %s"
            _log.warning(message, self.client.name, rule, self._own_rule)
        self._has_seen_rule, self._reported_rule = True, rule

    async def _begin(self, client: Client, reply: dict[str, Any], time_limit: float | None) -> bool:
        """Confirm a run. Return False if it is lost, or if a later due time takes its place."""
        rule, until_ms = StoredRule(**reply["rule"]), reply["until_ms"]
        self._has_seen_rule = True
        if until_ms == TIME_MAX_MS:
            self._see_rule(rule)
        # Don't skip again right after a skip. If due times are closer together than a round trip,
        # there is always a later due time, and no run would ever begin.
        has_skipped = reply["now_ms"] - self._skipped_ms < _SKIP_INTERVAL_MS
        if rule.catch_up == "latest" and reply["attempt"] == 1 and not has_skipped:
            latest_ms = rule.latest(reply["due_ms"], min(reply["now_ms"], until_ms))
            if latest_ms > reply["due_ms"]:
                await self.call(client, "complete", reply["token"], latest_ms)
                self._skipped_ms = reply["now_ms"]
                return False
        reply["time_limit"], self._skipped_ms = time_limit, 0
        return bool(await self.call(client, "begin", reply["token"], time_limit))

    async def run_forever(
        self,
        new_run: Callable[[dict[str, Any], int], R],
        job: Callable[[R], object],
        limits: tuple[int, Duration, Duration | None],
    ) -> None:
        """Run the job for each due time, until the proxy is closed."""
        max_failures, retry_delay, time_limit = limits
        if not isinstance(max_failures, int) or max_failures < 1:
            message = f"max_failures must be a positive int, not {max_failures!r}"
            raise ValueError(message)
        retry_delay = wait_seconds("retry_delay", retry_delay)
        time_limit = None if time_limit is None else wait_seconds("time_limit", time_limit)
        while True:
            try:
                if run := await self.take(new_run, None, time_limit, ends_at_removal=True):
                    await self._attempt(job, run, (max_failures, retry_delay, time_limit))
            except ClosedError:
                return
            except LockLost as error:
                _log.warning("%s", error)
            except (*NO_REPLY, SessionExpiredError, QuotaError, AccessDeniedError) as error:
                if self.client.health()[0] == "closed":
                    return
                _log.warning("the schedule %r will try again: %s", self.client.name, error)
                await self._sleep(_RECONNECT_SECONDS)

    async def _attempt(
        self, job: Callable[[R], object], run: R, limits: tuple[int, float, float | None]
    ) -> None:
        max_failures, retry_delay, time_limit = limits
        try:
            # `<=` allows one attempt beyond the limit. Otherwise a deployment that kills the
            # process during the last attempt would lose the due time.
            if run.failures <= max_failures:
                await self._run_job(job, run, time_limit)
            else:
                message = "%r is skipped: %d attempts have failed, died or exceeded the time limit"
                _log.error(message, run, run.failures)
        except TimeLimitError as error:
            # Release the run now. The cluster's own timer for the time limit can be late after an
            # election.
            text = f"{run!r} has exceeded its time limit of {time_limit:g} s"
            log_failure(_log, logging.ERROR, text, error)
            await run._release(0)  # noqa: SLF001 - of this package
            return
        except BaseException as error:
            if not isinstance(error, Exception) or isinstance(error, NotAwaitedError):
                run._abandon()  # noqa: SLF001 - as above
                raise
            if run.failures + 1 < max_failures:
                text = f"{run!r} failed, and will be tried again in {retry_delay} s"
                log_failure(_log, logging.ERROR, text, error)
                await run._release(retry_delay)  # noqa: SLF001 - as above
                return
            log_failure(_log, logging.ERROR, f"{run!r} failed, and will not be tried again", error)
        await run._complete()  # noqa: SLF001 - as above

    def give_back(self, closed: Client) -> list[Future[Any]]:
        """Stop the waiting calls and give up the runs, as the end of the session would."""
        client, self.client, self._is_returned = self.client, closed, True
        # A forked child must not end the requests of its parent.
        own = [id_ for id_, process in self.open_requests.copy().items() if process == os.getpid()]
        return [send_in_background(client, "cancel", id_) for id_ in own]


class BaseRun(Generic[Nothing]):
    """What the runs of both proxies share."""

    due: datetime.datetime
    """The due time, in the time zone of the schedule. It is the same for all attempts."""
    token: int
    """The fencing token. It is greater than the tokens of all earlier runs of this schedule."""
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
        """Record that the work is done. The schedule continues with its next due time.

        After an error other than `LockLost`, the proxy continues to send the completion in the
        background.

        Raises:
            LockLost: This client no longer holds the run, so another client repeats the due time.
        """
        return self._calls.end(self._complete())

    def release(self, delay: Duration = 0) -> Nothing:
        """Give the run up, so that the schedule assigns its due time again.

        Args:
            delay: The `Duration` after which the due time is assigned again.

        Raises:
            LockLost: This client no longer holds the run.
        """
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


keep_old_name(__name__)
