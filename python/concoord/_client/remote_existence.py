"""Tests, creates and removes the object of a proxy in its cluster. See `existence.py`."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from concoord._base.block import open_block
from concoord._base.interface import CREATE, ERASE, HAS_CASCADE, REMOVE
from concoord._client import class_identity
from concoord._client.batch import catch_up
from concoord._client.blocking import finish
from concoord._client.object_names import ObjectNames
from concoord._client.object_proxy import BaseObjectProxy, ObjectProxy, sendable
from concoord._client.proxy import Proxy

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from concoord._concoord import Client

BLOCKING = Proxy, ObjectProxy
"""The proxies for threads."""

CASCADE_POLL_SECONDS = 0.02
"""The pause between two questions whether a cascade has ended."""


def exists(proxy: object) -> bool | Coroutine[Any, Any, bool]:
    """Return whether the object exists."""
    client, class_name = proxy_parts(proxy)
    if isinstance(proxy, BLOCKING):
        catch_up(proxy)
        return bool(list(_search(client, class_name or client.default_class())))
    return _awaited_exists(client, class_name)


async def _awaited_exists(client: Client, class_name: str) -> bool:
    import asyncio  # other programs start faster without it

    class_name = class_name or await asyncio.to_thread(client.default_class)
    return bool([name async for name in _search(client, class_name)])


def _search(client: Client, class_name: str) -> ObjectNames:
    return ObjectNames._exact(client, class_name, client.name)  # noqa: SLF001 - private to users, not to this package


def create(proxy: object, args: Any, kwargs: Any) -> Any:
    """Create the object. Return False if it exists."""
    block = open_block()
    client, _ = proxy_parts(proxy)
    if isinstance(proxy, BLOCKING):
        catch_up(proxy)
    if isinstance(proxy, BaseObjectProxy):
        args, kwargs = sendable(args, kwargs)
    if block is not None:
        block.join(class_identity.hosted(client), CREATE, args, kwargs)
        return block.keep_last_result()
    if isinstance(proxy, BLOCKING):
        return client.call(CREATE, *args, **kwargs) is not False
    return _awaited_create(client, args, kwargs)


async def _awaited_create(client: Client, args: Any, kwargs: Any) -> bool:
    return await _awaited(client, CREATE, args, kwargs) is not False


async def _awaited(client: Client, method: str, args: Any, kwargs: Any) -> Any:
    from concoord._client.loop_calls import call  # it imports asyncio

    return await call(await class_identity.resolved(client, is_awaited=True), method, args, kwargs)


def remove(proxy: object, *, erase: bool, wait: bool, force: bool) -> Any:
    """Remove the object, and return whether it existed."""
    operation = ERASE if erase else REMOVE
    options = {"force": True} if force else {}
    client, _ = proxy_parts(proxy)
    if isinstance(proxy, BLOCKING):
        catch_up(proxy)
    if wait:
        is_awaited = not isinstance(proxy, BLOCKING)
        removal = _remove_with_cascade(client, operation, options, is_awaited=is_awaited)
        return removal if is_awaited else finish(removal)
    if isinstance(proxy, BLOCKING):
        return client.call(operation, **options)
    # Inside a transaction, add the removal now rather than in a coroutine. Otherwise it would be
    # lost if the program does not await it.
    if (block := open_block()) is not None:
        return block.join(class_identity.hosted(client), REMOVE, (), options)
    return _awaited(client, operation, (), options)


async def _remove_with_cascade(
    client: Client, operation: str, options: dict[str, bool], *, is_awaited: bool
) -> Any:
    """Remove an object, and ask the cluster until all descendants of the object are gone."""
    # A guard protects the removal. The removal itself may end the guard's token.
    unguarded = client.with_parts(None, None)

    async def call(through: Client, method: str, **kwargs: bool) -> Any:
        if is_awaited:
            return await _awaited(through, method, (), kwargs)
        return through.call(method, **kwargs)

    # Ask once beforehand, so that nothing is removed if the token lacks the right to ask.
    await call(unguarded, HAS_CASCADE)
    existed = await call(client, operation, **options)
    while await call(unguarded, HAS_CASCADE):
        if is_awaited:
            import asyncio  # other programs start faster without it

            await asyncio.sleep(CASCADE_POLL_SECONDS)
        else:
            time.sleep(CASCADE_POLL_SECONDS)  # noqa: ASYNC251 - a thread runs this without a loop
    return existed


def proxy_parts(proxy: object) -> tuple[Client, str]:
    """Return the client of a proxy, and its class. That is empty for the default class."""
    if isinstance(proxy, BLOCKING):
        client = class_identity.hosted(proxy._client)  # noqa: SLF001 - private to users, not to this package
        return client, client.class_name
    if not isinstance(proxy, BaseObjectProxy):
        from concoord._client import aio  # it imports asyncio

        if not isinstance(proxy, aio.Proxy):
            message = f"expected a proxy, not {type(proxy).__name__}"
            raise TypeError(message)
    return proxy._client, proxy._class  # noqa: SLF001 - private to users, not to this package
