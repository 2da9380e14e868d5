"""The proxy of a `RateLimiter`."""

from __future__ import annotations

import functools
import time
from typing import TYPE_CHECKING, Any

from concoord._proxy import Proxy
from concoord.object.ratelimiter import check_limit

if TYPE_CHECKING:
    from typing_extensions import Self

    from concoord._session import Session

__all__ = ["RateLimiter"]

FRESH_SECONDS = 0.2
"""A caller always uses a grant that is younger than this."""


def is_stale(age: float, cost: int, limit: dict[str, float]) -> bool:
    """Return whether a grant is so old that its caller must ask for another one.

    After a pause of the client or its network, the grants of all its waiters arrive at once. A
    caller asks again only once, so that it also proceeds over a slow network.
    """
    return age > max(FRESH_SECONDS, cost * limit["per"] / limit["rate"])


class RateLimiter(Proxy):
    """One rate limit for all processes that use the same name.

    >>> github = RateLimiter("127.0.0.1:14000", name="github", rate=5000, per=3600)
    >>> with github:
    ...     fetch_issues()

    The replicas must host the class: `-o concoord.object.ratelimiter.RateLimiter`.
    """

    __slots__ = ("_limit",)

    _class = "concoord.object.ratelimiter.RateLimiter"

    def __init__(
        self,
        bootstrap: str = "",
        timeout: float = 60,
        name: str = "",
        session: Session | None = None,
        *,
        rate: float,
        per: float = 1,
        burst: int = 1,
    ) -> None:
        """Connect to the replicas, as `Proxy` does. Allow each key `rate` units in `per` seconds.

        With `burst=1`, grants are at least `per / rate` seconds apart. An idle key can use `burst`
        units without waiting. So a window of `per` seconds can have up to `rate + burst - 1` units.
        """
        check_limit(rate, per, burst)
        super().__init__(bootstrap, timeout, name, session)
        self._limit = {"rate": rate, "per": per, "burst": burst}

    def acquire(self, key: str | int = "", *, cost: int = 1, timeout: float | None = None) -> float:
        """Wait until the limit of `key` allows `cost` units, and use them. There is no release.

        Callers of one key are served in order. Return the wall clock time of the grant, in seconds
        since 1970. Raise `RateLimitedError` after `timeout` seconds, or at once if the wait would
        be longer. `cost` may not exceed `burst`.
        """
        request = functools.partial(self._call, "acquire", key, cost=cost, **self._limit)
        start = time.monotonic()
        granted: float = request(timeout=timeout)
        waited = time.monotonic() - start
        # In a batch, a call has no result yet.
        if granted and waited > FRESH_SECONDS:
            age = self._call("now") - granted
            if is_stale(age, cost, self._limit):
                granted = request(timeout=timeout and max(0, timeout - waited))
        return granted

    def guarded_by(self, holder: Proxy) -> Self:
        """Return a proxy with the same limit, as `Proxy.guarded_by` does."""
        guarded = super().guarded_by(holder)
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
