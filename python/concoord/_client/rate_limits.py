"""What the proxies of a `RateLimiter` do, for threads and for asyncio."""

from __future__ import annotations

import functools
import time
from typing import Any

from concoord._base.block import Placeholder
from concoord._base.duration import Duration, optional_seconds

# ruff: noqa: SLF001 - these functions are parts of the proxies

CLASS = "concoord.object.ratelimiter.RateLimiter"

FRESH_SECONDS = 0.2
"""A caller always uses a grant that is younger than this."""


def is_stale(age: float, cost: int, limit: dict[str, float]) -> bool:
    """Return whether a grant is so old that its caller must ask for another one.

    After a pause of the client or its network, the grants of all its waiters arrive at once. A
    caller asks again only once, so that it also proceeds over a slow network.
    """
    return age > max(FRESH_SECONDS, cost * limit["per"] / limit["rate"])


async def acquire(proxy: Any, key: str | int, cost: int, timeout: Duration | None) -> float:
    """Wait for a grant that is fresh, and return its time."""
    request = functools.partial(proxy._call, "acquire", key, cost=cost, **proxy._limit)
    seconds, start = optional_seconds("timeout", timeout), time.monotonic()
    granted: float = await proxy._awaited_result(request(timeout=seconds))
    waited = time.monotonic() - start
    # In a batch, a call has no result yet.
    if waited > FRESH_SECONDS and not isinstance(granted, Placeholder):
        age = await proxy._awaited_result(proxy._call("now")) - granted
        if is_stale(age, cost, proxy._limit):
            granted = await proxy._awaited_result(
                request(timeout=seconds and max(0, seconds - waited))
            )
    return granted
