"""Finds the name under which a cluster hosts a class that can be imported by several names.

For example, `sortedcontainers.SortedList` is defined as `sortedcontainers.sortedlist.SortedList`.
The *defining name* is the second form, but a cluster stores whichever name its operator typed. So
before the first call to such a class, a session asks the cluster for the names of its hosted
classes. Classes with a single name need no such request.
"""

from __future__ import annotations

import functools
import sys
from typing import Any

from concoord._base.block import outside_of_block
from concoord._base.interface import module_name
from concoord._client.blocking import finish
from concoord._concoord import Client
from concoord.exception import RefusedError

INTERFACES = "__concoordinterfaces__"

KNOWN_MAX = 1000

_exported: dict[str, list[str]] = {}
"""Maps the defining name of a class to the other names under which modules export it."""

_known: dict[tuple[str, int | None, str], str] = {}
"""Caches the cluster's name for a class, keyed by address, session number and defining name."""


@functools.lru_cache(maxsize=1024)
def defining_name(cls: type) -> str:
    """Return the dotted name under which a class is defined, and record its other names."""
    own = f"{module_name(cls)}.{cls.__qualname__}"
    others = []
    for name, module in list(sys.modules.items()):
        # Read the module's `__dict__` directly, because `getattr` could load a lazy module.
        names = _namespace(module)
        if name != cls.__module__ and names.get(cls.__name__) is cls:
            is_listed = cls.__name__ in names.get("__all__", ())
            if is_listed or cls.__module__.startswith(f"{name}."):
                others.append(f"{name}.{cls.__name__}")
    # ConCoord's own classes are always hosted under their defining name.
    if others and not own.startswith("concoord."):
        _exported[own] = others
    return own


def is_ambiguous(class_name: str) -> bool:
    """Return whether a class has other names, so that the cluster may know it by one of them."""
    return class_name in _exported


def lazy_client(bootstrap: str, timeout_seconds: float, proxy: Any, name: str) -> Client:
    """Create a client that connects at its first call, as `Client.lazy` does.

    If the class has several names, the client names no class when it connects. A replica would
    refuse the connection for a class name that it does not know.
    """
    if is_ambiguous(proxy._class):  # noqa: SLF001 - private to users, not to this package
        return Client.lazy(bootstrap, timeout_seconds, _NoClass, name).object(proxy, name)
    return Client.lazy(bootstrap, timeout_seconds, proxy, name)


def connected_client(bootstrap: str, timeout_seconds: float, proxy: Any, name: str) -> Client:
    """Create a connected client. If the class is refused, try the other names of the class."""
    try:
        return Client(bootstrap, timeout_seconds, proxy, name)
    except RefusedError:
        own = proxy._class  # noqa: SLF001 - private to users, not to this package
        if is_ambiguous(own):
            client = hosted(lazy_client(bootstrap, timeout_seconds, proxy, name))
            if client.class_name != own:
                return client
        raise


def settle(proxy: Any) -> None:
    """Switch a blocking proxy to the name by which the cluster knows its class. This may block."""
    before = proxy._client  # noqa: SLF001 - private to users, not to this package
    if before.class_name in _exported and (client := hosted(before)) is not before:
        proxy._use(client)  # noqa: SLF001 - private to users, not to this package


def hosted(client: Client) -> Client:
    """Return a client that uses the cluster's name for its class.

    This may block while it asks the cluster for that name.
    """
    return finish(resolved(client, is_awaited=False)) if is_ambiguous(client.class_name) else client


async def resolved(client: Client, *, is_awaited: bool) -> Client:
    """Do the work of `hosted` as a coroutine, which suspends only if `is_awaited` is set."""
    own = client.class_name
    if not is_ambiguous(own):
        return client
    name = _known.get(_key(client))
    if name is None:
        stored = client.class_names_in(await _interfaces(client.without_object(), is_awaited))
        name = next((it for it in (own, *_exported[own]) if it in stored), None)
        if name is None:
            return client
        if len(_known) >= KNOWN_MAX:
            _known.clear()
        _known[_key(client)] = name
    return client if name == own else client.with_class_name(name)


class _NoClass:
    _class = ""


def _namespace(module: object) -> dict[str, Any]:
    try:
        names: dict[str, Any] = object.__getattribute__(module, "__dict__")
    except AttributeError:
        return {}
    return names


def _key(client: Client) -> tuple[str, int | None, str]:
    return client.bootstrap, client.health()[2], client.class_name


async def _interfaces(client: Client, is_awaited: bool) -> Any:
    with outside_of_block():
        if is_awaited:
            # Imported late, because it imports asyncio.
            from concoord._client.loop_calls import call

            return await call(client, INTERFACES, (), {})
        return client.call(INTERFACES)
