"""Creates the proxy classes for asyncio, and tells type checkers what they can know of them."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any, Protocol, overload

from concoord._base.interface import interface_of
from concoord._client import class_identity
from concoord._client.aio import Proxy
from concoord._client.item_methods import with_frozen_lookups
from concoord._client.proxy import check_class, class_from, functions_of

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from concoord._base.interface import Interface

    class AnyProxy(Proxy):
        """A proxy that may have any method. Each call must be awaited."""

        # Methods of the object replace these members, and often have such names.
        state: Any

        def __getattr__(self, name: str) -> Callable[..., Coroutine[Any, Any, Any]]: ...

        async def __getitem__(self, key: Any) -> Any: ...

        async def close(self, *args: Any, **kwargs: Any) -> Any: ...

        async def holders(self, *args: Any, **kwargs: Any) -> Any: ...

        async def text(self, *args: Any, **kwargs: Any) -> Any: ...

    class _HasSession(Protocol):
        def session(self, *args: Any, **kwargs: Any) -> Any: ...

    class _HasWatch(Protocol):
        def watch(self, *args: Any, **kwargs: Any) -> Any: ...


# If a method of the class replaces `session` or `watch`, the types of `Proxy` would be wrong.
@overload
def proxy_for(cls: type[_HasSession | _HasWatch]) -> Any: ...
@overload
def proxy_for(cls: type) -> type[AnyProxy]: ...
def proxy_for(cls: type) -> Any:
    """Create a proxy class for asyncio, as `concoord.proxy_for` does for threads.

    >>> AccountProxy = concoord.aio.proxy_for(Account)
    >>> async def main():
    ...     return await AccountProxy(session=db, name="alice").deposit(50)
    >>> asyncio.run(main())
    50

    Type checkers find a missing `await`. They know the methods of the class only in a proxy that
    `concoord object --aio` has written.
    """
    check_class(cls)
    return _proxy_class(cls, functions_of(cls))


@functools.lru_cache(maxsize=1024)
def _proxy_class(cls: type, _functions: object) -> Any:
    class_identity.defining_name(cls)
    proxy = with_frozen_lookups(awaited_class(interface_of(cls), Proxy), cls)
    proxy._concoord_class = cls  # noqa: SLF001 - private to users, not to this package
    return proxy


def awaited_class(interface: Interface, base: type) -> Any:
    """Create a proxy class whose methods are awaited."""
    return class_from(interface, base, "concoord.aio", is_awaited=True)
