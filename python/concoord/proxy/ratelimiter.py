"""The proxy of a `RateLimiter`."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any

from concoord._base.compat import Compat
from concoord._base.duration import Duration, optional_seconds
from concoord._client import rate_limits
from concoord._client.blocking import finish
from concoord._client.proxy import Proxy
from concoord._client.rate_limits import FRESH_SECONDS as FRESH_SECONDS
from concoord._client.rate_limits import is_stale as is_stale
from concoord._concoord import Client
from concoord.object.ratelimiter import check_limit

if TYPE_CHECKING:
    from typing_extensions import Self

    from concoord._client.session import Session

__all__ = ["RateLimiter"]


class RateLimiter(Proxy):
    """One rate limit for all processes that use the same name.

    >>> github = RateLimiter("127.0.0.1:14000", name="github", rate=5000, per=3600)
    >>> with github:
    ...     fetch_issues()

    The replicas must host the class: `-o concoord.object.ratelimiter.RateLimiter`.
    """

    __slots__ = ("_limit",)

    _class = rate_limits.CLASS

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
        """Allow each key `rate` units in `per` seconds. `Proxy` explains the other arguments.

        The first call connects to the replicas, so a program can start while they are down.

        With `burst=1`, grants are at least `per / rate` seconds apart. An idle key can use `burst`
        units without waiting. So a window of `per` seconds can have up to `rate + burst - 1` units.
        """
        seconds = optional_seconds("per", per)
        check_limit(rate, seconds, burst)
        super().__init__(bootstrap, timeout, name, session)
        self._limit = {"rate": rate, "per": seconds, "burst": burst}

    def _new_client(self, bootstrap: str, timeout: float, name: str) -> Client:
        if Compat.from_env() is Compat.V2_0:
            return super()._new_client(bootstrap, timeout, name)
        return Client.lazy(bootstrap, timeout, type(self), name)

    def acquire(
        self, key: str | int = "", *, cost: int = 1, timeout: Duration | None = None
    ) -> float:
        """Wait until the limit of `key` allows `cost` units, and use them.

        Callers of one key are served in order. Return the wall clock time of the grant, in seconds
        since 1970. Raise `RateLimitedError` after `timeout` seconds, or at once if the wait would
        be longer. `cost` may not exceed `burst`.
        """
        return finish(rate_limits.acquire(self, key, cost, timeout))

    def refund(self, key: str | int = "", *, cost: int = 1) -> None:
        """Give back `cost` units that `key` has acquired and not needed. `cost` may be 0.

        Waiting callers get the units at once. A key never has more than `burst` units.
        """
        finish(rate_limits.call_newer(self, "refund", key, cost=cost, **self._limit))

    def remaining(self, key: str | int = "") -> int:
        """Return how many units `key` can get without waiting. It is 0 while callers wait."""
        units: int = finish(rate_limits.call_newer(self, "remaining", key, **self._limit))
        return units

    def reset(self, key: str | int = "") -> None:
        """Forget the units that `key` has used, so that its whole burst is available."""
        finish(rate_limits.call_newer(self, "reset", key))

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
