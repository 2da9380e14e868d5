"""`concoord.edit`: replaces stored values of an object, without a method."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, overload

from concoord._base.block import open_block
from concoord._base.interface import EDIT
from concoord._client.object_proxy import BaseObjectProxy
from concoord._client.remote_existence import BLOCKING, proxy_parts
from concoord._values.in_process import InProcess

if TYPE_CHECKING:
    from collections.abc import Awaitable, Coroutine

    from concoord._client import aio
    from concoord._client.awaited_proxy import AwaitedProxy

    Awaited = aio.Proxy | AwaitedProxy[Any]


@overload
def edit(  # type: ignore[overload-overlap]
    proxy: Awaited,
    changes: Mapping[str, object] | None = None,
    *,
    delete: Iterable[str] = (),
    expect: Mapping[str, object] | None = None,
    change_types: bool = False,
) -> Coroutine[Any, Any, None]: ...
@overload
def edit(
    proxy: object,
    changes: Mapping[str, object] | None = None,
    *,
    delete: Iterable[str] = (),
    expect: Mapping[str, object] | None = None,
    change_types: bool = False,
) -> None: ...
def edit(
    proxy: object,
    changes: Mapping[str, object] | None = None,
    *,
    delete: Iterable[str] = (),
    expect: Mapping[str, object] | None = None,
    change_types: bool = False,
) -> Any:
    """Replace or delete stored values of an object without a method, for example to correct data.

    >>> order = db.get(Order, 1)
    >>> concoord.edit(order, {"cents": 1100}, expect={"cents": 1200})
    >>> order.cents
    1100

    An edit has the effect of the same assignments in a method, but no setter, validator or
    `__post_init__` runs. It emits no events, and wakes no waiting calls. It makes all its changes
    or none, and can be part of a transaction, but not of a method. Indexes and references are
    checked. The program needs a folder, the cluster key, or a token with the right `--edit`.

    **Paths.** A path such as `"seats.0.row"` consists of attributes, indexes, and keys of a dict or
    a `SortedDict`. A key with a dot needs quotes, as in `"users.'ann@example.org'"`. The path must
    exist, also as a private attribute or a default in the class body. It can't pass through a set,
    a property, a member of an enum, a result of `concoord.get`, or an instance with its own
    `__reduce__`. An edit has at most 256 paths.

    **Shared values.** If the object refers to a changed value several times, all these references
    see the change. Other objects and the values of your code stay as they are. A tuple or a frozen
    instance is replaced by a changed copy. Each `cached_property` along the path is emptied.

    The history shows the edited paths, with `*` for each key and index. It has the keys and the old
    and new values only if the whole class is `concoord.recorded`, exempts no method, and has no
    secret type in its annotations.

    An edit can replace a value that can't be pickled. A transaction can do that only if all its
    calls are edits.

    Args:
        proxy: The proxy of the object. For a proxy of `concoord.aio`, await the result.
        changes: The new value for each path. Each value is converted to the type of the present
            value, if that is exact: `10.5` becomes a `Decimal`, and `"paid"` a member of an enum.
            `None` can replace any value. Any value can replace `None`, unless the class body
            annotates the attribute with one type without parts, as in `fee: Decimal | None`. Then
            the value is converted to that type.
        delete: The paths of items to delete from a list, a dict or a `SortedDict`.
        expect: The value that each of these paths must have before the edit.
        change_types: Store the new values as they are, also if their types differ from the present
            ones.

    Raises:
        ConflictError: A path of `expect` is missing, or has another value.
        NoSuchObjectError: The object does not exist.
        LookupError: A path of `changes` or `delete` does not exist.
        DuplicateError: Another object has the new key in a unique index.
        BrokenReferenceError: The object would refer to an object that does not exist.
        TypeError: A value has no exact conversion, or its class would not store it. Or the edit
            would drop a `SortedDict` or a lock, or would change a value that a timer or an iterator
            shares. Or the class belongs to ConCoord, as `Lock` and `Jobs` do.
    """
    arguments: dict[str, Any] = {}
    if changes is not None:
        arguments["changes"] = _as_dict("changes", changes)
    if isinstance(delete, str) or not isinstance(delete, Iterable):
        raise TypeError(f"delete must be a list such as ['tags.0'], not {type(delete).__name__}")
    if deleted := list(delete):
        arguments["delete"] = deleted
    if expect is not None:
        arguments["expect"] = _as_dict("expect", expect)
    if change_types is not False:
        arguments["change_types"] = change_types
    if isinstance(proxy, InProcess):
        return proxy._concoord_edit(arguments)  # noqa: SLF001 - private to users, not to this package
    sent = _send(proxy, arguments)
    return sent if isinstance(proxy, BLOCKING) or open_block() is not None else _awaited(sent)


def _as_dict(argument: str, values: Mapping[str, object]) -> dict[str, object]:
    if not isinstance(values, Mapping):
        example = "a dict such as {'status': 'paid'}"
        raise TypeError(f"{argument} must be {example}, not {type(values).__name__}")
    return dict(values)


def _send(proxy: Any, arguments: dict[str, Any]) -> Any:
    """Make the call as the proxy calls a method, so that a transaction or a batch collects it."""
    if isinstance(proxy, BaseObjectProxy):
        return proxy._concoord_send(EDIT, (), arguments)  # noqa: SLF001 - private to users, not to this package
    proxy_parts(proxy)  # raises `TypeError` unless this is a proxy
    return proxy._call(EDIT, **arguments)  # noqa: SLF001 - private to users, not to this package


async def _awaited(sent: Awaitable[None]) -> None:
    """Return a coroutine, which `asyncio.run` and `create_task` need."""
    await sent
