"""Returns the name and the attributes of the object behind any kind of proxy.

Hosted methods call these functions too. So the modules for the proxies of a client are imported
only when they are needed.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any, overload

from concoord._base import rules
from concoord._base.argument_types import wrong_type
from concoord._base.block import open_block
from concoord._base.facets import ALL_STORED
from concoord._values.forwarding import Forwarding
from concoord._values.in_process import InProcess
from concoord.exception import RefusedError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Coroutine, Iterator

    from concoord._client.existence import Awaited


@overload
def fields(proxy: Awaited, /) -> Coroutine[Any, Any, dict[str, Any]]: ...  # type: ignore[overload-overlap]
@overload
def fields(proxy: object, /) -> dict[str, Any]: ...
def fields(proxy: Any, /) -> Any:
    """Return copies of all public attributes of an object.

    >>> concoord.fields(db.get(Order, 1))
    {'customer': 'ada', 'cents': 1200}

    One call reads all attributes, so the values are from one moment. No method or property runs.
    To read many objects, or only some attributes, pass `fields` to `Session.find`.

    Args:
        proxy: The proxy of the object. In an atomic or read-only method, pass a result of
            `concoord.get`. For a proxy of `concoord.aio`, await the result.

    Returns:
        A dict by the names of the attributes. It also has each default of the class body that the
        object has not overridden, except for names in capitals and a `ClassVar`. It lacks only the
        values that never leave an object: a `SortedDict`, a lock, and a result of `concoord.get`.

    Raises:
        TypeError: Another attribute has a value that can't be sent. The message names it.
        ResultTooLargeError: The values are too large for one reply.
    """
    if not rules.current.has_field_searches:
        raise AttributeError("module 'concoord' has no attribute 'fields'")
    if isinstance(proxy, InProcess):
        return proxy._concoord_send(ALL_STORED.method, (), {})  # noqa: SLF001 - private to users, not to this package
    _check_remote(proxy)
    from concoord._client.remote_existence import BLOCKING

    with _explained():
        if isinstance(proxy, Forwarding):
            sent = proxy._concoord_send(ALL_STORED.method, (), {})  # noqa: SLF001 - private to users, not to this package
        else:
            sent = proxy._call(ALL_STORED.method)  # noqa: SLF001 - private to users, not to this package
    return sent if isinstance(proxy, BLOCKING) or open_block() is not None else _awaited(sent)


def name_of(proxy: Any) -> str:
    """Return the name of the object of a proxy, for `concoord.object_name`."""
    if isinstance(proxy, InProcess):
        return proxy._concoord_object_name()  # noqa: SLF001 - private to users, not to this package
    _check_remote(proxy)
    name: str = proxy._client.name  # noqa: SLF001 - private to users, not to this package
    return name


def _check_remote(proxy: object) -> None:
    if not rules.is_worker:
        from concoord._client.base_proxy import BaseProxy
        from concoord._client.object_proxy import BaseObjectProxy

        if isinstance(proxy, BaseProxy | BaseObjectProxy):
            return
    raise wrong_type("the argument", proxy, "a proxy, such as a result of `get`")


async def _awaited(sent: Awaitable[Any]) -> Any:
    with _explained():
        return await sent


@contextlib.contextmanager
def _explained() -> Iterator[None]:
    """Replace the error of a built-in object, which takes the call for an unknown method."""
    try:
        yield
    except AttributeError:
        raise RefusedError("concoord.fields needs an object of a hosted class") from None
