"""Tests whether the object of a proxy exists, creates it and removes it, also for asyncio.

Hosted methods call these functions too. So the part for the proxies of a client, which is in
`remote_existence.py`, is imported only when it is needed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast, overload

from concoord._base.block import open_block, refuse_in_block, refuse_in_transaction
from concoord._values.in_process import InProcess

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from concoord._client import aio
    from concoord._client.awaited_proxy import AwaitedProxy

    Awaited = aio.Proxy | AwaitedProxy[Any]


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
    refuse_in_transaction("concoord.exists")
    if isinstance(proxy, InProcess):
        return proxy._concoord_exists()  # noqa: SLF001 - private to users, not to this package
    from concoord._client import remote_existence

    return remote_existence.exists(proxy)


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
        result = proxy._concoord_create(args, kwargs)  # noqa: SLF001 - private to users, not to this package
        return result is not False if block is None else block.keep_last_result()
    from concoord._client import remote_existence

    return remote_existence.create(proxy, args, kwargs)


@overload
def remove(  # type: ignore[overload-overlap]
    proxy: Awaited, *, erase: bool = False, wait: bool = False
) -> Coroutine[Any, Any, bool]: ...
@overload
def remove(proxy: object, *, erase: bool = False, wait: bool = False) -> bool: ...
def remove(
    proxy: object, *, erase: bool = False, wait: bool | None = None
) -> bool | Coroutine[Any, Any, bool]:
    """Remove the object of a proxy, and return whether it existed. For asyncio, `await` it.

    Calls that wait at the object raise `ObjectRemovedError`. The proxy stays usable: its next call
    finds a new object. In an atomic method, it takes a result of `concoord.get`.

    With `erase`, its events and its history go, too, even if it was removed earlier. That can't be
    undone. With `wait`, this returns only when a cascade has removed all descendants of the object,
    even if the object was removed earlier. Neither works in a method, a transaction or a batch.
    """
    if erase:
        refuse_in_block("concoord.remove(erase=True)")
    if wait:
        refuse_in_block("concoord.remove(wait=True)")
    if isinstance(proxy, InProcess):
        return proxy._concoord_remove_with(erase=erase, wait=wait)  # noqa: SLF001 - private to users, not to this package
    from concoord._client import remote_existence

    removed = remote_existence.remove(proxy, erase=erase, wait=bool(wait))
    return cast("bool | Coroutine[Any, Any, bool]", removed)
