"""The interface for asyncio: await each call.

>>> from concoord.aio import Lock
>>> async def main():
...     with concoord.aio.open("./data", shop) as db:
...         async with db.get(Lock, "payroll"):
...             return await db.get(Account, "alice").deposit(50)
>>> asyncio.run(main())
50

Each built-in class has a proxy class of the same name in `concoord.aio`, as have `Jobs`,
`RateLimiter` and `Schedule`. Parameters, results and errors are the same as without asyncio.

Each asyncio task is a separate caller: a lock that one task has acquired is not held by another
task. If a task is cancelled during a call, the client cancels the call. If the call has already
acquired a lock or taken an item, the client undoes that.

The client sends the calls from one turn of the event loop together, so `asyncio.gather` is
efficient. Register signal handlers with `loop.add_signal_handler`. If a handler from
`signal.signal` raises, asyncio can lose the result of a call.
"""

from __future__ import annotations

import importlib
from typing import Any

from concoord._base.ready_made import READY_MADE
from concoord._client.aio import ConditionHolder, Holder, Proxy, Watch
from concoord._client.aio_classes import awaited_class, proxy_for
from concoord._client.awaited_proxy import AwaitedProxy, call
from concoord._client.builtin_objects import base_class, interface_by_name, roles_by_name
from concoord._client.class_modules import ready_made_proxy
from concoord._client.example_proxies import EXAMPLES, with_awaited_operators
from concoord._client.item_methods import with_frozen_lookups
from concoord._client.opening import open_for_asyncio
from concoord._client.pages import with_pages
from concoord._client.session import AsyncSession as Session

__all__ = ["AwaitedProxy", "Holder", "Proxy", "Session", "Watch", "call", "proxy_for"]

open = open_for_asyncio  # noqa: A001 - in `__all__`, it would hide the built-in


def __getattr__(name: str) -> Any:
    """Create the proxy of a built-in class, a ready-made one or an example at its first use."""
    if name in READY_MADE:
        return ready_made_proxy(__name__, name)
    if name in EXAMPLES:
        cls = getattr(importlib.import_module(f"concoord.object.{name.lower()}"), name)
        globals()[name] = proxy = with_awaited_operators(proxy_for(cls), cls)
        return proxy
    interface = interface_by_name(name)
    holder = ConditionHolder if name == "Condition" else Holder
    base = base_class(roles_by_name(name), Proxy, holder)
    paged = with_pages(awaited_class(interface, base), is_awaited=True)
    globals()[name] = proxy = with_frozen_lookups(paged)
    return proxy
