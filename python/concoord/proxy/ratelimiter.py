"""The proxy of a `RateLimiter`."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any

from concoord._base.duration import Duration, optional_seconds
from concoord._client import rate_limits
from concoord._client.blocking import finish
from concoord._client.proxy import Proxy
from concoord._concoord import Client
from concoord.object.ratelimiter import check_limit

if TYPE_CHECKING:
    from typing import Self

    from concoord._client.session import Session

__all__ = ["RateLimiter"]


class RateLimiter(Proxy):
    """One rate limit for all processes that use the same name.

    >>> from concoord.proxy import RateLimiter
    >>> github = db.get(RateLimiter, "github", rate=5000, per="1h")
    >>> with github:
    ...     print("fetch the issues")
    fetch the issues

    `with` waits for one unit of the default key. Each key, such as the name of a customer, has its
    own limit.

    In any `t` seconds, a key is granted at most `burst + t * rate / per` units, plus the units that
    `refund` or `reset` has freed. That also holds through failovers and changes of the clock. The
    algorithm is the generic cell rate algorithm (GCRA). To get close to the full rate, choose a
    `burst` of at least `max(2, 0.02 * rate / per)`.

    The cluster does not store the limit: each proxy sends its own limit with each call. So to
    change a limit, change it in all programs. The units that a key has used still count afterwards.

    Folders and `concoord dev` have the class `RateLimiter`. Add the class to another cluster with
    `concoord upgrade RateLimiter`.
    """

    __slots__ = ("_limit",)

    _class = rate_limits.CLASS
    _reads = frozenset({"remaining"})

    def __init__(
        self,
        bootstrap: str = "",
        timeout: Duration = 60,
        name: str = "",
        session: Session | None = None,
        *,
        rate: float,
        per: Duration = 1,
        burst: int = 1,
    ) -> None:
        """Set the limit. The first call connects, so a program can start during an outage.

        Args:
            bootstrap: The addresses of the replicas, as `Proxy` takes them.
            timeout: The longest wait for the reply to a call.
            name: The name of the limiter.
            session: A `Session` to borrow, in place of `bootstrap`.
            rate: How many units each key gets in the time `per`.
            per: That time, as a `Duration`.
            burst: How many units an idle key can use without waiting. With 1, grants are at least
                `per / rate` seconds apart. A window of the length `per` can have up to
                `rate + burst - 1` units.

        Raises:
            ValueError: `rate`, `per` or `burst` is not positive, or `burst` is no int.
        """
        seconds = optional_seconds("per", per)
        check_limit(rate, seconds, burst)
        super().__init__(bootstrap, timeout, name, session)
        self._limit = {"rate": rate, "per": seconds, "burst": burst}

    def _new_client(self, bootstrap: str, timeout: float, name: str) -> Client:
        return Client.lazy(bootstrap, timeout, type(self), name)

    def acquire(
        self, key: str | int = "", *, cost: int = 1, timeout: Duration | None = None
    ) -> float:
        """Wait until the limit allows some units, and use them.

        >>> from concoord.exception import RateLimitedError
        >>> from concoord.proxy import RateLimiter
        >>> logins = db.get(RateLimiter, "logins", rate=1, per="1h")
        >>> granted = logins.acquire("ada")
        >>> try:
        ...     logins.acquire("ada", timeout=0)
        ... except RateLimitedError as error:
        ...     print(f"try again in {error.retry_after / 3600:.0f} h")
        try again in 1 h

        A caller that stops waiting uses no units. If the process was paused, so that a grant is
        older than both 0.2 seconds and `cost * per / rate` seconds, the call waits once for another
        grant. The discarded units count as used.

        Args:
            key: Whose limit to use: an int, or a str of up to 1,000 characters. The callers of one
                key are served in order. A key takes memory until a minute after its whole burst is
                available again.
            cost: The number of units.
            timeout: The longest wait, as a `Duration`. By default, there is no limit.

        Returns:
            The time of the grant, in seconds since 1970.

        Raises:
            RateLimitedError: The timeout has passed. The error comes at once if the wait would be
                longer than the timeout.
            ValueError: `cost` exceeds `burst`.
        """
        return finish(rate_limits.acquire(self, key, cost, timeout))

    def refund(self, key: str | int = "", *, cost: int = 1) -> None:
        """Give back units that you have acquired and not needed.

        >>> from concoord.proxy import RateLimiter
        >>> words = db.get(RateLimiter, "words", rate=1, per="1h", burst=100)
        >>> granted = words.acquire("ada", cost=100)
        >>> words.refund("ada", cost=40)
        >>> words.remaining("ada")
        40

        Waiting callers get the units at once. A key never has more than `burst` units.

        Args:
            key: The key that has acquired the units.
            cost: The number of units, which may be 0.
        """
        self._call("refund", key, cost=cost, **self._limit)

    def remaining(self, key: str | int = "") -> int:
        """Return how many units a key can get without waiting, which is 0 while callers wait."""
        units: int = self._call("remaining", key, **self._limit)
        return units

    def reset(self, key: str | int = "") -> None:
        """Forget the units that a key has used, so that its whole `burst` is available."""
        self._call("reset", key)

    def _guarded_copy(self, holder: Client, token: int) -> Self:
        guarded = super()._guarded_copy(holder, token)
        guarded._limit = self._limit  # noqa: SLF001 - of this class
        return guarded

    def __enter__(self) -> float:  # type: ignore[override]
        """Acquire one unit of the default key."""
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        """Do nothing: the proxy stays open."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the proxy with its limit."""
        copy, (cls, *parts) = super().__reduce__()
        return copy, (functools.partial(cls, **self._limit), *parts)
