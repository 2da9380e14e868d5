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
    """Start to read the events that an object publishes with `concoord.emit`.

    >>> alice = db.get(Account, "alice")
    >>> reader = concoord.events(alice)
    >>> alice.deposit(50)
    50
    >>> reader.next().value
    {'deposited': 50}

    The reader gets each event once and in order, even if replicas fail or the session ends. It
    holds nothing in the cluster, and you can go on reading after an error of the connection. A
    token needs the right `--read` for the object. A built-in object such as a `Map` publishes its
    changes as events.

    Args:
        proxy: The proxy of the object. For a proxy of `concoord.aio`, await the result.
        after: The position after which the reader starts. By default, the reader gets the events of
            all calls that begin after this function has returned.
        key: For a `Map`: read only the changes of this key.
        prefix: For a `Map`: read only the changes of the keys that start with this text. A
            `key` or a `prefix` may take 1 KiB.

    Returns:
        An `Events`, or for asyncio an `AsyncEvents`.

    Raises:
        EventsLostError: The cluster has deleted events that the reader would get. The reader can
            raise this error later, too.
        TypeError: You have passed both `key` and `prefix`.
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
