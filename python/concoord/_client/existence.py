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
    """Return whether an object exists. This function does not create the object.

    >>> concoord.exists(db.get(Order, 1))
    True
    >>> concoord.exists(db.get(Order, 99))
    False

    A built-in object in its initial state, such as a free lock or an empty map, does not exist,
    unless it was created with arguments or together with the cluster.

    Args:
        proxy: The proxy of the object. In an atomic or read-only method, pass a result of
            `concoord.get`. For a proxy of `concoord.aio`, await the result.

    Raises:
        TransactionError: The function was called in the block of a transaction.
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
    """Create an object with the arguments of its constructor, unless the object exists.

    >>> order = db.get(Order, 4)
    >>> concoord.create(order, "eve", cents=700)
    True
    >>> concoord.create(order, "bob", cents=1)
    False
    >>> order.customer
    'eve'

    A class with `__concoord_explicit__ = True` gets objects only through this function. An
    exception of the constructor reaches the caller.

    Args:
        proxy: The proxy of the object. In an atomic method, pass a result of `concoord.get`. For a
            proxy of `concoord.aio`, await the result.
        *args: The positional arguments of the constructor.
        **kwargs: The keyword arguments of the constructor.

    Returns:
        True if the object is new. False if the object existed, in which case nothing has changed.

    Raises:
        DuplicateError: Another object has the same key in a unique index.
        BrokenReferenceError: The new object would refer to an object that does not exist.
    """
    block = open_block()
    if isinstance(proxy, InProcess):
        result = proxy._concoord_create(args, kwargs)  # noqa: SLF001 - private to users, not to this package
        return result is not False if block is None else block.keep_last_result()
    from concoord._client import remote_existence

    return remote_existence.create(proxy, args, kwargs)


@overload
def remove(  # type: ignore[overload-overlap]
    proxy: Awaited, *, erase: bool = False, wait: bool = False, force: bool = False
) -> Coroutine[Any, Any, bool]: ...
@overload
def remove(
    proxy: object, *, erase: bool = False, wait: bool = False, force: bool = False
) -> bool: ...
def remove(
    proxy: object, *, erase: bool = False, wait: bool | None = None, force: bool = False
) -> bool | Coroutine[Any, Any, bool]:
    """Remove an object.

    >>> order = db.get(Order, 1)
    >>> concoord.remove(order)
    True
    >>> concoord.exists(order)
    False

    Calls that wait at the object raise `ObjectRemovedError`. The proxy stays usable, and behaves as
    if the object had never been created.

    If the class has the hook `__concoord_removing__(self)`, the hook runs first. If the hook raises
    an exception, the object stays, and `remove` raises that exception. Put `concoord.atomic` on the
    hook itself if it changes other objects. The hook also runs before a client resets the object
    with `__concoordinit__`. It does not run if you remove the whole class, or if one of the
    object's own methods is still running. In that last case, the object is removed when its method
    ends.

    `erase` and `wait` also work for an object that was removed earlier. Neither option works in a
    method, a transaction or a batch.

    Args:
        proxy: The proxy of the object. In an atomic method, pass a result of `concoord.get`. For a
            proxy of `concoord.aio`, await the result.
        erase: Whether to delete the events and the history of the object, too. You can't undo an
            erasure.
        wait: Whether to return only after an index with `on_remove="cascade"` has removed all
            descendants of the object. The session's timeout does not limit this wait.
        force: Whether to remove the object even if its hook fails or can't run. The hook can still
            refuse with `RefusedError`. A method can't use this option.

    Returns:
        Whether the object existed.

    Raises:
        BrokenReferenceError: Other objects refer to the object through an index with
            `on_remove="refuse"`.
        RefusedError: The method `__concoord_removing__` of the object has refused the removal.
    """
    if erase:
        refuse_in_block("concoord.remove(erase=True)")
    if wait:
        refuse_in_block("concoord.remove(wait=True)")
    if isinstance(proxy, InProcess):
        return proxy._concoord_remove_with(erase=erase, wait=wait, force=force)  # noqa: SLF001 - private to users, not to this package
    from concoord._client import remote_existence

    removed = remote_existence.remove(proxy, erase=erase, wait=bool(wait), force=force)
    return cast("bool | Coroutine[Any, Any, bool]", removed)
