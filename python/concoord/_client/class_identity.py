"""Finds the name under which a cluster hosts a class that has several.

`sortedcontainers.SortedList` is defined as `sortedcontainers.sortedlist.SortedList`, and a cluster
stores the name that its operator has typed. Only for such a class, a session asks for the names of
the hosted classes before its first call.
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
"""The other names for each defining name."""

_known: dict[tuple[str, int | None, str], str] = {}
"""The hosted name, by the address, the session and the defining name."""


@functools.lru_cache(maxsize=1024)
def defining_name(cls: type) -> str:
    """Return the dotted name of a class, and note those under which it is exported."""
    own = f"{module_name(cls)}.{cls.__qualname__}"
    others = []
    for name, module in list(sys.modules.items()):
        # Not `getattr`, which may import a lazy module.
        names = _namespace(module)
        if name != cls.__module__ and names.get(cls.__name__) is cls:
            is_listed = cls.__name__ in names.get("__all__", ())
            if is_listed or cls.__module__.startswith(f"{name}."):
                others.append(f"{name}.{cls.__name__}")
    # ConCoord's own classes are hosted under one name.
    if others and not own.startswith("concoord."):
        _exported[own] = others
    return own


def is_ambiguous(class_name: str) -> bool:
    """Return whether a cluster may host this class under another name."""
    return class_name in _exported


def lazy_client(bootstrap: str, timeout_seconds: float, proxy: Any, name: str) -> Client:
    """As `Client.lazy`. A replica refuses the connection if that names a class which it lacks."""
    if is_ambiguous(proxy._class):  # noqa: SLF001 - of this package
        return Client.lazy(bootstrap, timeout_seconds, _NoClass, name).object(proxy, name)
    return Client.lazy(bootstrap, timeout_seconds, proxy, name)


def connected_client(bootstrap: str, timeout_seconds: float, proxy: Any, name: str) -> Client:
    """As `Client`, also if the cluster has another name for the class."""
    try:
        return Client(bootstrap, timeout_seconds, proxy, name)
    except RefusedError:
        own = proxy._class  # noqa: SLF001 - of this package
        if is_ambiguous(own):
            client = hosted(lazy_client(bootstrap, timeout_seconds, proxy, name))
            if client.class_name != own:
                return client
        raise


def settle(proxy: Any) -> None:
    """Make a proxy for threads name its class as the cluster does."""
    client = hosted(proxy._client)  # noqa: SLF001 - of this package
    if client is not proxy._client:  # noqa: SLF001 - as above
        proxy._use(client)  # noqa: SLF001 - as above


def hosted(client: Client) -> Client:
    """Return a client that names its class as the cluster does. This may block."""
    return finish(resolved(client, is_awaited=False)) if is_ambiguous(client.class_name) else client


async def resolved(client: Client, *, is_awaited: bool) -> Client:
    """As `hosted`, for threads or asyncio."""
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
            from concoord._client.loop_calls import call  # it imports asyncio

            return await call(client, INTERFACES, (), {})
        return client.call(INTERFACES)
