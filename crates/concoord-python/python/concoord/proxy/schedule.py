"""The proxy of a `Schedule`. It computes the due times, and the replicas assign them."""

from __future__ import annotations

import dataclasses
import datetime
import functools
import inspect
import logging
import os
import secrets
import threading
import time
import zoneinfo
from concurrent.futures import Future, wait
from typing import TYPE_CHECKING, Any, NoReturn, overload

from concoord._client import cron as _cron
from concoord._client.batch import Call
from concoord._client.later import hub
from concoord._client.ownership import Ownership
from concoord._client.proxy import Proxy
from concoord.exception import (
    CallTimeoutError,
    ClosedError,
    ConcoordError,
    LockLost,
    QuotaError,
    SessionExpiredError,
    UnreachableError,
)
from concoord.object.schedule import check_seconds

if TYPE_CHECKING:
    from collections.abc import Callable

    from typing_extensions import Self

    from concoord._client.session import Session
    from concoord._concoord import Client

__all__ = ["Run", "Schedule"]

_RECONNECT_SECONDS = 1
"""How long `run_forever` waits after it has lost contact with the cluster, or was refused."""

_CLOSE_SECONDS = 5
"""How long closing waits until the cluster has taken back the runs of a borrowed session."""

_NO_REPLY = CallTimeoutError, UnreachableError
_NOT_AWAITED = "run_forever does not await its job: pass `lambda run: asyncio.run(job(run))`"

_log = logging.getLogger("concoord.schedule")


class Schedule(Proxy):
    """A job that runs at certain times, on one of any number of clients.

    >>> report = Schedule("127.0.0.1:14000", name="report", cron="0 3 * * *")
    >>> report.run_forever(lambda run: print("report for", run.due))

    Each due time goes to one client. If that client dies before it completes the run, another one
    gets the same due time. The next due time is not assigned until the current one is completed.

    The replicas must host the class: `-o concoord.object.schedule.Schedule`.
    """

    __slots__ = ("_open_requests",)

    _class = "concoord.object.schedule.Schedule"

    def __init__(
        self,
        bootstrap: str = "",
        timeout: float = 60,
        name: str = "",
        session: Session | None = None,
        *,
        every: float | datetime.timedelta | None = None,
        cron: str | None = None,
        timezone: str = "UTC",
        catch_up: bool = True,
    ) -> None:
        """Connect to the replicas, as `Proxy` does, and set the rule of the schedule.

        - `every`: an interval, as seconds or a `timedelta`. The due times are its multiples since
          1970, so `every=3600` is due at each full hour of UTC.
        - `cron`: an expression such as `"30 3 * * MON-FRI"` or `"@daily"`. With six fields, the
          first is the second. It needs the package `cronsim`.
        - `timezone`: the zone of `cron` and of `Run.due`, such as `"Europe/Berlin"`.
        - `catch_up`: whether each missed due time gets a run. If False, only the oldest one does.

        A rule that differs from the schedule's replaces it. Without `every` and `cron`, the proxy
        uses the rule that another one has set.
        """
        rule = _Rule.from_arguments(every, cron, timezone, catch_up=catch_up)
        super().__init__(bootstrap, timeout, name, session)
        # The process of each `take` that waits, or whose run has not ended, by its request id.
        self._open_requests: dict[int, int] = {}
        # Repeat if a later due time of the old rule was assigned between the two calls.
        while rule and not self._call("define", vars(rule), rule.after(self._call("now"))):
            pass

    @overload
    def take(self, timeout: None = None) -> Run: ...
    @overload
    def take(self, timeout: float) -> Run | None: ...
    def take(self, timeout: float | None = None) -> Run | None:
        """Wait until this thread gets a due time. Return None after `timeout` seconds.

        Waiting callers get due times in turn.
        """
        request_id, client = secrets.randbits(63), self._client
        try:
            self._open_requests[request_id] = os.getpid()
            reply = self._call("take", request_id, timeout)
            if reply is not None and self._ownership is not Ownership.RETURNED:
                return Run(self, reply, request_id)
        except BaseException as error:
            # The cluster may have assigned the run, and the caller does not get it.
            if not isinstance(error, QuotaError):
                _send_in_background(client, "cancel", request_id)
            self._open_requests.pop(request_id, None)
            raise
        if reply is None:
            del self._open_requests[request_id]
        if self._ownership is Ownership.RETURNED:
            # `_return_session` cancels the request if it is still open.
            message = "the proxy is closed"
            raise ClosedError(message)
        return None

    def run_forever(
        self, job: Callable[[Run], object], *, max_failures: int = 3, retry_delay: float = 10
    ) -> None:
        """Call `job(run)` for each due time that this thread gets, until the proxy is closed.

        If `job` raises an exception, the due time is assigned again after `retry_delay` seconds.
        After `max_failures` exceptions, the schedule continues with the next due time instead. An
        attempt whose process dies does not count. Exceptions, refusals by a quota, and the loss of
        contact with the cluster are logged to `concoord.schedule`.
        """
        if inspect.iscoroutinefunction(job):
            raise TypeError(_NOT_AWAITED)
        if not isinstance(max_failures, int) or max_failures < 1:
            message = f"max_failures must be a positive int, not {max_failures!r}"
            raise ValueError(message)
        check_seconds("retry_delay", retry_delay)
        while True:
            try:
                with self.take() as run:
                    _attempt(job, run, retry_delay if run.failures + 1 < max_failures else None)
            except ClosedError:
                return
            except LockLost as error:
                _log.warning("%s", error)
            except (*_NO_REPLY, SessionExpiredError, QuotaError) as error:
                _log.warning("%r will try again: %s", self, error)
                time.sleep(_RECONNECT_SECONDS)

    def next_due(self) -> datetime.datetime | None:
        """Return the earliest due time that is not completed. Return None if there is no rule."""
        status = self._call("status")
        return _Rule(**status["rule"]).to_datetime(status["due_ms"]) if status["rule"] else None

    def guarded_by(self, holder: Proxy, token: int | None = None) -> NoReturn:
        """Raise `TypeError`. After a lost lock, the guard would refuse `complete` and `release`."""
        message = "a Schedule can't be guarded: fence the writes of the job with run.token"
        raise TypeError(message)

    def _return_session(self) -> None:
        """Stop the waiting calls and give up the runs, as the end of the session would."""
        client = self._client
        super()._return_session()
        # A forked child must not end the requests of its parent.
        own = [id_ for id_, process in self._open_requests.copy().items() if process == os.getpid()]
        wait([_send_in_background(client, "cancel", id_) for id_ in own], _CLOSE_SECONDS)


class Run:
    """One attempt at a due time.

    The end of a `with` block completes the run. If the block raises an exception, the run is
    released instead.
    """

    due: datetime.datetime
    """The due time, in the time zone of the schedule. It is the same for all attempts."""
    token: int
    """The fencing token. It is greater than those of all earlier runs of this schedule."""
    attempt: int
    """The number of this attempt, from 1. Attempts of clients that died count, too."""
    failures: int
    """How many of the earlier attempts were released, for example after an exception."""

    def __init__(self, schedule: Schedule, reply: dict[str, Any], request_id: int = -1) -> None:
        """Decode the reply of the replicas. Programs get runs from `Schedule.take`."""
        rule = _Rule(**reply["rule"])
        self.due = rule.to_datetime(reply["due_ms"])
        self.token = reply["token"]
        self.attempt = reply["attempt"]
        self.failures = reply["failures"]
        self._next_due_ms = rule.after(reply["due_ms" if rule.catch_up else "now_ms"])
        self._client = schedule._client  # noqa: SLF001 - of this module
        self._forget = functools.partial(schedule._open_requests.pop, request_id, None)  # noqa: SLF001 - as above
        self._process = os.getpid()
        self._has_ended = False

    def complete(self) -> None:
        """Record that the job is done. The schedule continues with its next due time.

        Raise `LockLost` if this client no longer holds the run. Another client then repeats the due
        time. After other errors, the proxy continues to send the completion in the background.
        """
        self._end("complete", self._next_due_ms)

    def release(self, delay: float = 0) -> None:
        """Repeat the due time after `delay` seconds. Raise `LockLost` as `complete` does."""
        check_seconds("delay", delay)
        self._end("release", delay)

    def _end(self, method: str, argument: float) -> None:
        # A forked child must not end the run of its parent.
        if self._has_ended or self._process != os.getpid():
            return
        self._has_ended = True
        self._forget()
        try:
            is_valid = self._client.call(method, self.token, argument)
        except SessionExpiredError as error:
            message = f"{self!r} may be assigned again: the session of this client has ended"
            raise LockLost(message, "session ended") from error
        except BaseException:
            _send_in_background(self._client, method, self.token, argument)
            raise
        if not is_valid:
            message = f"{self!r} was lost before it ended, so its due time is assigned again"
            raise LockLost(message, "session ended")

    def __enter__(self) -> Self:
        """Return the run."""
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Complete the run, or release it after an exception."""
        if kind is None:
            self.complete()
        elif not self._has_ended and self._process == os.getpid():
            _send_in_background(self._client, "release", self.token)
            self._forget()

    def __repr__(self) -> str:
        """Return the name of the schedule, the due time and the attempt."""
        return f"<Run of {self._client.name!r} due {self.due}, attempt {self.attempt}>"


def _attempt(job: Callable[[Run], object], run: Run, retry_delay: float | None) -> None:
    """Call the job. If it fails, release the run, unless `retry_delay` is None."""
    try:
        result = job(run)
    except Exception:
        if retry_delay is None:
            _log.exception("%r failed, and will not be tried again", run)
        else:
            _log.exception("%r failed, and will be tried again in %s s", run, retry_delay)
            run.release(retry_delay)
    else:
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError(_NOT_AWAITED)


def _send_in_background(client: Client, method: str, *args: Any) -> Future[Any]:
    """Repeat a call until the cluster runs it. The caller does not wait, so Ctrl-C works.

    Without the repetition, a session that survives an outage would hold its run for ever. Return
    the future of the first attempt.
    """

    def repeat(future: Future[Any]) -> None:
        if isinstance(future.exception(), _NO_REPLY):
            _send_in_background(client, method, *args)
        elif isinstance(future.exception(), QuotaError):
            later = threading.Timer(
                _RECONNECT_SECONDS, _send_in_background, (client, method, *args)
            )
            later.daemon = True
            later.start()

    try:
        (future,) = hub().start(client, [Call(method, args, {})])
    except ConcoordError as error:
        future = Future()
        future.set_exception(error)
    else:
        future.add_done_callback(repeat)
    return future


@dataclasses.dataclass
class _Rule:
    """When a schedule is due. The replicas store it as a dict."""

    every_ms: int | None
    cron: str | None
    timezone: str
    catch_up: bool

    @classmethod
    def from_arguments(
        cls,
        every: float | datetime.timedelta | None,
        cron: str | None,
        timezone: str,
        *,
        catch_up: bool,
    ) -> Self | None:
        if every is not None and cron is not None:
            message = "give either every or cron"
            raise ValueError(message)
        if every is None and cron is None:
            if (timezone, catch_up) != ("UTC", True):
                message = "timezone and catch_up are parts of a rule: give every or cron, too"
                raise ValueError(message)
            return None
        seconds = every.total_seconds() if isinstance(every, datetime.timedelta) else every
        if seconds is not None and not 0.001 <= seconds <= 1e9:
            message = f"every must be between 0.001 and 1e9 seconds, not {seconds!r}"
            raise ValueError(message)
        # Store the fields of a nickname, since proxies of release 2.0 know no nicknames.
        cron = None if cron is None else _cron.expand(str(cron))
        rule = cls(None if seconds is None else round(seconds * 1000), cron, timezone, catch_up)
        # Report an invalid expression or time zone before connecting.
        rule.after(time.time_ns() // 1_000_000)
        return rule

    def after(self, time_ms: int) -> int:
        """Return the first due time after a time. Both are milliseconds since 1970."""
        start = self.to_datetime(time_ms)
        if self.every_ms is not None:
            return (time_ms // self.every_ms + 1) * self.every_ms
        return _cron.next_due(str(self.cron), start) * 1000

    def to_datetime(self, time_ms: int) -> datetime.datetime:
        if self.timezone == "UTC":
            return datetime.datetime.fromtimestamp(time_ms / 1000, datetime.timezone.utc)
        try:
            return datetime.datetime.fromtimestamp(time_ms / 1000, zoneinfo.ZoneInfo(self.timezone))
        except zoneinfo.ZoneInfoNotFoundError:
            message = (
                f"unknown time zone {self.timezone!r}: write it as in 'Europe/Berlin'. If this "
                "host has no time zone data: pip install tzdata"
            )
            raise ValueError(message) from None
