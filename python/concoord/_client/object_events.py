"""Starts a reader for the events of the object of a proxy."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, overload

from concoord._client.event_readers import AsyncEvents, Events
from concoord._client.remote_existence import BLOCKING, proxy_parts

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from concoord._client.existence import Awaited


@overload
def events(  # type: ignore[overload-overlap]
    proxy: Awaited,
    after: int | None = None,
    *,
    key: object = ...,
    prefix: str | bytes | None = None,
) -> Coroutine[Any, Any, AsyncEvents]: ...
@overload
def events(
    proxy: object, after: int | None = None, *, key: object = ..., prefix: str | bytes | None = None
) -> Events: ...
def events(
    proxy: object, after: int | None = None, *, key: object = ..., prefix: str | bytes | None = None
) -> Events | Coroutine[Any, Any, AsyncEvents]:
    """Start to read the events of a proxy's object. For a proxy of `concoord.aio`, `await` it.

    >>> for event in concoord.events(alice):
    ...     print(event.position, event.value)

    The reader gets each event once and in order, also if replicas fail or the session ends. It
    starts after the position `after`. Without one, it gets the events of all calls that begin
    after this function has returned. For a `Map`, `key` or `prefix` selects the keys.

    This function and the reader raise `EventsLostError` if the cluster has deleted events that the
    reader would get.
    """
    client, _ = proxy_parts(proxy)
    keys = {} if key is ... else {"key": key}
    if prefix is not None:
        if keys or not isinstance(prefix, str | bytes):
            message = "give either a key, or a prefix that is str or bytes"
            raise TypeError(message)
        keys = {"prefix": prefix}
    reader = Events if isinstance(proxy, BLOCKING) else AsyncEvents
    return reader(client, after, keys)._start()  # noqa: SLF001 - private to users, not to this package
