"""Freezes the items that a `Proxy` returns, as `forwarding.py` does for the other proxies."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any

from concoord._base.block import open_block
from concoord._values import forwarding, items

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable


def with_frozen_lookups(proxy: Any, hosted: type | None = None) -> Any:
    """Freeze what `get` and the like return, for a `Map` or a class with a standard mapping."""
    for name in items.LOOKUPS:
        is_lookup = items.returns_items(hosted, name) if hosted else proxy.__name__ == "Map"
        if is_lookup and name in vars(proxy):
            setattr(proxy, name, with_frozen_result(name, vars(proxy)[name]))
    return proxy


def with_frozen_result(name: str, method: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a method of a proxy for threads or for asyncio."""

    @functools.wraps(method)
    def call(*args: Any, **kwargs: Any) -> Any:
        result = method(*args, **kwargs)
        freeze = functools.partial(items.frozen_items, name, args)
        if hasattr(type(result), "__await__") and open_block() is None:
            return _awaited(result, freeze)
        return forwarding.converted(result, freeze)

    return call


async def _awaited(sent: Awaitable[Any], freeze: Callable[[Any], Any]) -> Any:
    return freeze(await sent)
