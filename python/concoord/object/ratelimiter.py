"""A rate limiter for any number of keys.

This is an ordinary hosted class: `concoord replica -o concoord.object.ratelimiter.RateLimiter`.
Programs use it through `concoord.proxy.ratelimiter.RateLimiter`.

It implements the generic cell rate algorithm (GCRA), which stores one time for each key: the
theoretical arrival time (TAT). Each granted unit moves the TAT one interval (`per / rate`) into the
future. A request is granted if the TAT then lies at most `burst` intervals after the present. A key
whose TAT has passed needs no state.

Each request contains its limit, so the object has no configuration. A TAT stands for a number of
used units only together with its interval, so each key also stores that. A request with another
interval counts the same units. They have come back at the higher of the two rates since the TAT was
set. So a higher limit never refuses what a lower one allows.

Names that end in `_ns`, and the TATs, are nanoseconds of log time, which never runs faster than
real time.

Clusters store this file, pickles of its classes, and timers that name its methods.
"""

from __future__ import annotations

import dataclasses
import math
import time
from collections import OrderedDict
from typing import TYPE_CHECKING

import concoord
from concoord.exception import BlockingReturn, RateLimitedError
from concoord.object import _migrations

if TYPE_CHECKING:
    from concoord._host.waits import Command

NS_PER_SECOND = 1_000_000_000

KEY_CHARS_MAX = 1000

SWEEP_SECONDS = 60
"""How often the object deletes the keys whose TAT has passed."""


UNKNOWN_NS = 0
"""The interval of the keys and requests that release 2.0 has stored."""


@dataclasses.dataclass
class Request:
    """A number of units with their limit, as in a call of `acquire`."""

    cost_ns: int
    """How far a grant moves the TAT."""
    burst_ns: int
    """How far the TAT may lie after the present."""
    timer: int | None = None
    """The timer of its timeout."""
    interval_ns: int = UNKNOWN_NS
    """How far one unit moves the TAT."""
    lost_call: int | None = None
    """The number from `call_when_lost`, while it waits."""


@dataclasses.dataclass
class WaitQueue:
    """The parked calls of one key, in order."""

    requests: OrderedDict[Command, Request] = dataclasses.field(default_factory=OrderedDict)
    cost_ns: int = 0
    """The sum of their costs."""
    timer: int | None = None
    """The timer that grants the first one."""


class RateLimiter:
    """The TAT of each key, and the calls that wait."""

    def __init__(self) -> None:
        """Start without keys."""
        self.tats: dict[str | int, int] = {}
        self.bases: dict[str | int, tuple[int, int]] = {}
        """The basis of each TAT: when it was set, and the interval by which it counts units."""
        self.queues: dict[str | int, WaitQueue] = {}
        self.keys_of_waiters: dict[Command, str | int] = {}
        self.next_sweep_ns = 0

    def acquire(
        self,
        key: str | int,
        rate: float,
        per: float = 1,
        burst: int = 1,
        cost: int = 1,
        timeout: float | None = None,
        *,
        _concoord_command: Command,
    ) -> float:
        """Wait until the limit of `key` allows `cost` units. Return the wall clock time then.

        Raise `RateLimitedError` after `timeout` seconds, or at once if the wait would be longer.
        """
        request = _request(key, rate, per, burst, cost, cost_min=1)
        _check_timeout(timeout)

        # Set the timer of the queue again: repeated worker crashes may have dropped it.
        self._dispatch(key)

        # A request never overtakes a waiting one.
        queue = self.queues.get(key)
        wait_ns = self._wait_behind_queue_ns(key, request)
        if not queue and wait_ns == 0:
            return self._grant(key, request)
        if timeout is not None and (timeout == 0 or wait_ns > timeout * NS_PER_SECOND):
            raise _limited(key, wait_ns)

        if timeout is not None:
            request.timer = concoord.call_later(timeout, "_expire", _concoord_command)
        request.lost_call = _migrations.call_when_lost(_concoord_command.client.session)
        queue = self.queues.setdefault(key, WaitQueue())
        queue.requests[_concoord_command] = request
        queue.cost_ns += request.cost_ns
        self.keys_of_waiters[_concoord_command] = key
        if len(queue.requests) == 1:
            self._dispatch(key)
        raise BlockingReturn

    def refund(
        self, key: str | int, rate: float, per: float = 1, burst: int = 1, cost: int = 1
    ) -> None:
        """Give back `cost` units of `key`. A key never has more than `burst` units."""
        request = _request(key, rate, per, burst, cost, cost_min=0)
        if cost and key in self.tats:
            self._set_used(key, request, max(0, self._used_ns(key, request) - request.cost_ns))
        self._dispatch(key)

    def remaining(self, key: str | int, rate: float, per: float = 1, burst: int = 1) -> int:
        """Return how many units `key` can get without waiting.

        This method is not read-only, because those can't read the log time.
        """
        request = _request(key, rate, per, burst, 0, cost_min=0)
        self._dispatch(key)
        if key in self.queues:
            return 0
        return max(0, request.burst_ns - self._used_ns(key, request)) // request.interval_ns

    def reset(self, key: str | int) -> None:
        """Forget the units that `key` has used."""
        _check_key(key)
        self.tats.pop(key, None)
        self.bases.pop(key, None)
        self._dispatch(key)

    def now(self) -> float:
        """Return the wall clock time, so that a client can find out how old its grant is."""
        return time.time()

    @concoord.readonly
    def __str__(self) -> str:
        """Describe the state in one line."""
        return f"{len(self.tats)} keys, {len(self.keys_of_waiters)} waiting"

    def __concoord_migrate__(self) -> None:
        """Convert a limiter that an earlier release has stored."""
        _migrations.migrate_limiter(self, (_now_ns(), UNKNOWN_NS))

    def __concoord_cancelled__(self, command: Command) -> None:
        """Forget a waiter that has stopped waiting. It has used nothing of the limit."""
        self._dispatch(self._remove(command))

    def __concoord_lost__(self, session: int) -> None:
        """Serve the objects of release 2.0, which have not called `call_when_lost`."""
        self._lost(session)

    __concoord_lost__.replaced_by = "_watch_sessions"  # type: ignore[attr-defined]

    def _watch_sessions(self) -> None:
        """Call `call_when_lost` for the waiters that have begun without it."""
        for command, key in self.keys_of_waiters.items():
            request = self.queues[key].requests[command]
            if request.lost_call is None:
                request.lost_call = _migrations.call_when_lost(command.client.session)

    def _lost(self, session: int) -> None:
        """Forget the waiters of a session."""
        lost = [each for each in self.keys_of_waiters if each.client.session == session]
        for key in dict.fromkeys([self._remove(command) for command in lost]):
            self._dispatch(key)

    def _used_ns(self, key: str | int, request: Request) -> int:
        """Return the units that a key has in use, multiplied by the interval of the request."""
        if key not in self.tats:
            return 0
        time_ns, interval_ns = self.bases[key]
        used_ns, elapsed_ns = self.tats[key] - time_ns, _now_ns() - time_ns
        if interval_ns == UNKNOWN_NS:
            # Assume that the limit is the same. No limit has more than its burst in use.
            return max(0, min(used_ns, request.burst_ns) - elapsed_ns)
        by_new_rate = _convert(used_ns, interval_ns, request.interval_ns) - elapsed_ns
        by_old_rate = _convert(used_ns - elapsed_ns, interval_ns, request.interval_ns)
        return max(0, min(by_new_rate, by_old_rate))

    def _set_used(self, key: str | int, request: Request, used_ns: int) -> None:
        now_ns = _now_ns()
        self.tats[key], self.bases[key] = now_ns + used_ns, (now_ns, request.interval_ns)

    def _wait_ns(self, key: str | int, request: Request, queued_ns: int = 0) -> int:
        """Return how long a request must wait behind others whose costs are `queued_ns`."""
        excess_ns = self._used_ns(key, request) + queued_ns + request.cost_ns - request.burst_ns
        if excess_ns <= 0:
            return 0
        _, interval_ns = self.bases.get(key, (0, UNKNOWN_NS))
        # The units come back at the higher rate. Negating twice rounds up.
        return min(excess_ns, -_convert(-excess_ns, request.interval_ns, interval_ns))

    def _wait_behind_queue_ns(self, key: str | int, request: Request) -> int:
        """Return how long a new request must wait. If the limits differ, this is an estimate."""
        queue = self.queues.get(key)
        if queue is None or not queue.requests:
            return self._wait_ns(key, request)
        first = next(iter(queue.requests.values()))
        queued_ns = _convert(queue.cost_ns, first.interval_ns, request.interval_ns)
        return max(self._wait_ns(key, first), self._wait_ns(key, request, queued_ns))

    def _grant(self, key: str | int, request: Request) -> float:
        self._schedule_sweep()
        self._set_used(key, request, self._used_ns(key, request) + request.cost_ns)
        return time.time()

    def _dispatch(self, key: str | int) -> None:
        """Grant the waiting requests that the limit allows. Set a timer for the next one."""
        queue = self.queues.get(key)
        if queue is None:
            return
        if queue.timer is not None:
            concoord.cancel_later(queue.timer)
        while queue.requests:
            command, request = next(iter(queue.requests.items()))
            if wait_ns := self._wait_ns(key, request):
                queue.timer = concoord.call_later(wait_ns / NS_PER_SECOND, "_dispatch", key)
                return
            self._remove(command)
            concoord.wake(command, self._grant(key, request))
        del self.queues[key]

    def _expire(self, command: Command) -> None:
        key = self.keys_of_waiters[command]
        # Grant first: the request's turn may come in this log entry.
        self._dispatch(key)
        if command not in self.keys_of_waiters:
            return
        request = self.queues[key].requests[command]
        self._remove(command)
        concoord.wake(command, _limited(key, self._wait_behind_queue_ns(key, request)))
        self._dispatch(key)

    def _remove(self, command: Command) -> str | int:
        """Remove a request from its queue, and return its key."""
        key = self.keys_of_waiters.pop(command)
        queue = self.queues[key]
        request = queue.requests.pop(command)
        queue.cost_ns -= request.cost_ns
        for number in request.timer, request.lost_call:
            if number is not None:
                concoord.cancel_later(number)
        return key

    def _sweep(self) -> None:
        now_ns = _now_ns()
        self.tats = {key: tat for key, tat in self.tats.items() if tat > now_ns}
        self.bases = {key: self.bases[key] for key in self.tats}
        if self.tats:
            self._schedule_sweep()

    def _schedule_sweep(self) -> None:
        """Set the timer of the next sweep, unless one is set for a later time."""
        if self.next_sweep_ns <= _now_ns():
            self.next_sweep_ns = _now_ns() + SWEEP_SECONDS * NS_PER_SECOND
            concoord.call_later(SWEEP_SECONDS, "_sweep")


def check_limit(rate: float, per: float, burst: int) -> None:
    """Raise `ValueError` unless the arguments describe a limit."""
    for name, value in ("rate", rate), ("per", per), ("burst", burst):
        if not isinstance(value, int | float) or not 1e-9 <= value <= 1e12:
            message = f"{name} must be a positive number up to 1e12, not {value!r}"
            raise ValueError(message)
    if not isinstance(burst, int):
        message = f"burst must be an int, not {burst!r}"
        raise ValueError(message)


def _request(
    key: str | int, rate: float, per: float, burst: int, cost: int, *, cost_min: int
) -> Request:
    """Check the arguments of a call, and convert its units to time."""
    check_limit(rate, per, burst)
    _check_key(key)
    if not isinstance(cost, int) or not cost_min <= cost <= burst:
        message = f"cost must be an int between {cost_min} and burst ({burst}), not {cost!r}"
        raise ValueError(message)
    interval_ns = math.ceil(per * NS_PER_SECOND / rate)
    return Request(cost * interval_ns, burst * interval_ns, interval_ns=interval_ns)


def _convert(time_ns: int, from_interval_ns: int, to_interval_ns: int) -> int:
    """Return the time of the same number of units with another interval, if both are known."""
    if UNKNOWN_NS in (from_interval_ns, to_interval_ns):
        return time_ns
    return time_ns * to_interval_ns // from_interval_ns


def _check_key(key: str | int) -> None:
    if not isinstance(key, str | int):
        message = f"a key is a str or an int, not {type(key).__name__}"
        raise TypeError(message)
    if len(str(key)) > KEY_CHARS_MAX:
        message = f"a key has at most {KEY_CHARS_MAX} characters"
        raise ValueError(message)


def _check_timeout(timeout: float | None) -> None:
    if timeout is not None and not (isinstance(timeout, int | float) and 0 <= timeout <= 1e9):
        message = f"timeout must be between 0 and 1e9 seconds, not {timeout!r}"
        raise ValueError(message)


def _limited(key: str | int, wait_ns: int) -> RateLimitedError:
    seconds = wait_ns / NS_PER_SECOND
    limit = "the rate limit" if key == "" else f"the rate limit of {key!r}"
    return RateLimitedError(f"{limit} is reached: try again in {seconds:.3f} s", seconds)


def _now_ns() -> int:
    return round(concoord.log_time() * 1000) * 1_000_000
