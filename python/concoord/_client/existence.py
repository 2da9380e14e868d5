"""Tests whether the object of a proxy exists, creates it and removes it, also for asyncio."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast, overload

from concoord._block import open_block, refuse_in_block
from concoord._client import class_identity
from concoord._client.object_names import ObjectNames
from concoord._client.object_proxy import BaseObjectProxy, ObjectProxy, sendable
from concoord._client.proxy import Proxy
from concoord._in_process import InProcess
from concoord._interface import CREATE, ERASE, REMOVE

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from concoord._client import aio
    from concoord._client.awaited_proxy import AwaitedProxy
    from concoord._concoord import Client

    Awaited = aio.Proxy | AwaitedProxy[Any]

BLOCKING = Proxy, ObjectProxy
"""The proxies for threads."""


@overload
def exists(proxy: Awaited) -> Coroutine[Any, Any, bool]: ...  # type: ignore[overload-overlap]
@overload
def exists(proxy: object) -> bool: ...
def exists(proxy: object) -> bool | Coroutine[Any, Any, bool]:
    """Return whether the object of a proxy exists. For a proxy of `concoord.aio`, `await` it.

    This does not create the object. A built-in object in its initial state, such as a free lock or
    an empty map, does not exist, unless it was created with arguments or with the cluster.

    In an atomic or read-only method, it takes a result of `concoord.get`.
    """
    refuse_in_block("concoord.exists")
    if isinstance(proxy, InProcess):
        return proxy._concoord_exists()  # noqa: SLF001 - of this package
    client, class_name = proxy_parts(proxy)
    if isinstance(proxy, BLOCKING):
        return bool(list(_search(client, class_name or client.default_class())))
    return _awaited_exists(client, class_name)


async def _awaited_exists(client: Client, class_name: str) -> bool:
    import asyncio  # other programs start faster without it

    class_name = class_name or await asyncio.to_thread(client.default_class)
    return bool([name async for name in _search(client, class_name)])


def _search(client: Client, class_name: str) -> ObjectNames:
    return ObjectNames._exact(client, class_name, client.name)  # noqa: SLF001 - of this package


@overload
def create(proxy: Awaited, /, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, bool]: ...
@overload
def create(proxy: object, /, *args: Any, **kwargs: Any) -> bool: ...
def create(proxy: object, /, *args: Any, **kwargs: Any) -> Any:
    """Create the object of a proxy with the arguments of its constructor. For asyncio, `await` it.

    Return False and change nothing if the object exists. In an atomic method, it takes a result of
    `concoord.get`. A class with `__concoord_explicit__ = True` gets objects in no other way.
    """
    block = open_block()
    if isinstance(proxy, InProcess):
        result = proxy._concoord_create(args, kwargs)  # noqa: SLF001 - of this package
        return result is not False if block is None else block.keep_last_result()
    client, _ = proxy_parts(proxy)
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


@overload
def remove(proxy: Awaited, *, erase: bool = False) -> Coroutine[Any, Any, bool]: ...  # type: ignore[overload-overlap]
@overload
def remove(proxy: object, *, erase: bool = False) -> bool: ...
def remove(proxy: object, *, erase: bool = False) -> bool | Coroutine[Any, Any, bool]:
    """Remove the object of a proxy, and return whether it existed. For asyncio, `await` it.

    Calls that wait at the object raise `ObjectRemovedError`. The proxy stays usable: its next call
    finds a new object. In an atomic method, it takes a result of `concoord.get`.

    With `erase`, its events and its history go, too, even if it was removed earlier. That can't be
    undone, so it works neither in a method nor in a transaction.
    """
    operation = ERASE if erase else REMOVE
    if erase:
        refuse_in_block("concoord.remove(erase=True)")
    if isinstance(proxy, InProcess):
        return proxy._concoord_erase() if erase else proxy._concoord_remove()  # noqa: SLF001 - of this package
    client, _ = proxy_parts(proxy)
    if isinstance(proxy, BLOCKING):
        return cast("bool", client.call(operation))
    # Join a transaction at once, so that a removal without `await` is not lost.
    if (block := open_block()) is not None:
        return cast(
            "Coroutine[Any, Any, bool]", block.join(class_identity.hosted(client), REMOVE, (), {})
        )
    return _awaited(client, operation, (), {})


def proxy_parts(proxy: object) -> tuple[Client, str]:
    """Return the client of a proxy, and its class. That is empty for the default class."""
    if isinstance(proxy, BLOCKING):
        client = class_identity.hosted(proxy._client)  # noqa: SLF001 - of this package
        return client, client.class_name
    if not isinstance(proxy, BaseObjectProxy):
        from concoord._client import aio  # it imports asyncio

        if not isinstance(proxy, aio.Proxy):
            message = f"expected a proxy, not {type(proxy).__name__}"
            raise TypeError(message)
    return proxy._client, proxy._class  # noqa: SLF001 - of this package
