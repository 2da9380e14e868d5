"""The asyncio proxy of a `RateLimiter`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord._base.duration import Duration, optional_seconds
from concoord._client import rate_limits
from concoord._client.aio import Proxy
from concoord.object.ratelimiter import check_limit

if TYPE_CHECKING:
    from typing import Self

    from concoord._client.session import Session
    from concoord._concoord import Client

__all__ = ["RateLimiter"]


class RateLimiter(Proxy):
    """A `RateLimiter` for asyncio. Await each of its methods.

    >>> from concoord.aio import RateLimiter
    >>> async def main():
    ...     async with RateLimiter(session=db, name="github", rate=5000, per="1h"):
    ...         print("fetch the issues")
    >>> asyncio.run(main())
    fetch the issues
    """

    __slots__ = ("_limit",)

    _class = rate_limits.CLASS
    _reads = frozenset({"remaining"})

    def __init__(
        self,
        bootstrap: str = "",
        timeout: Duration = 60,
        name: str = "",
        session: Session | Proxy | None = None,
        *,
        rate: float,
        per: Duration = 1,
        burst: int = 1,
    ) -> None:
        """Allow each key `rate` units in `per` seconds, and `burst` units at once."""
        seconds = optional_seconds("per", per)
        check_limit(rate, seconds, burst)
        super().__init__(bootstrap, timeout, name, session)
        self._limit = {"rate": rate, "per": seconds, "burst": burst}

    async def acquire(
        self,
        key: str | int = "",
        *,
        cost: int = 1,
        timeout: Duration | None = None,
    ) -> float:
        """Wait until the limit of `key` allows `cost` units. Return the time of the grant."""
        return await rate_limits.acquire(self, key, cost, timeout)

    async def refund(self, key: str | int = "", *, cost: int = 1) -> None:
        """Give back `cost` units that `key` has acquired and not needed. `cost` may be 0."""
        await self._call("refund", key, cost=cost, **self._limit)

    async def remaining(self, key: str | int = "") -> int:
        """Return how many units `key` can get without waiting. It is 0 while callers wait."""
        units: int = await self._call("remaining", key, **self._limit)
        return units

    async def reset(self, key: str | int = "") -> None:
        """Forget the units that `key` has used, so that its whole burst is available."""
        await self._call("reset", key)

    def _guarded_copy(self, holder: Client, token: int) -> Self:
        guarded = super()._guarded_copy(holder, token)
        guarded._limit = self._limit  # noqa: SLF001 - of this class
        return guarded

    async def __aenter__(self) -> float:  # type: ignore[override]
        """Acquire one unit of the default key."""
        return await self.acquire()

    async def __aexit__(self, *_: object) -> None:
        """Do nothing: the proxy stays open."""
