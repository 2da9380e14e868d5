"""The proxies that `get` of an asyncio session returns.

Python can't await an assignment, `len`, `in`, `bool` or `for`. On these proxies, such an operation
raises an error that shows what to write instead, such as `await cart.__len__()`.
"""

from __future__ import annotations

import functools
import typing
from typing import TYPE_CHECKING, Any, Concatenate, Generic, NoReturn, ParamSpec, TypeVar

from concoord._base import hooks
from concoord._base.batch_block import without_place
from concoord._base.block import open_block, refuse_lookup_in_transaction
from concoord._base.facets import BINARY, OPERATORS, BeyondReachError, has_operator
from concoord._client import class_identity, loop_calls, tracing
from concoord._client.object_proxy import (
    BaseObjectProxy,
    explained,
    new_proxy,
    new_usual_proxy,
    sendable,
    usual_proxy,
)
from concoord._values import forwarding
from concoord.exception import NoSuchMethodError

if TYPE_CHECKING:
    from collections.abc import (
        AsyncIterator,
        Awaitable,
        Callable,
        Coroutine,
        Generator,
        Iterable,
    )

    from _typeshed import SupportsGetItem

K = TypeVar("K")
P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

_EXPRESSIONS = BINARY | {
    "__getitem__", "__call__", "__neg__", "__pos__", "__abs__", "__invert__", "__round__",
}  # fmt: skip
"""The operators whose result Python returns unchanged, so that `await cart["tea"]` works."""

_BY_NAME = OPERATORS - {"__repr__", "__format__"}


class Attribute:
    """A lazy attribute of a proxy. `await` it to read its value, or call it if it is callable."""

    __slots__ = ("_name", "_proxy")

    def __init__(self, proxy: AwaitedProxy[Any], name: str) -> None:
        """Store the proxy and the name.

        Nothing is sent until the attribute is awaited or called.
        """
        self._proxy = proxy
        self._name = name

    def __await__(self) -> Generator[Any, None, Any]:
        """Fetch the attribute from the object, and return a copy of its value."""
        return self._read().__await__()

    async def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        """Fetch the attribute, and call its value with these arguments."""
        return await (await self._read())(*args, **kwargs)

    def __bool__(self) -> NoReturn:
        """Raise `TypeError`, because `if proxy.name:` without `await` would always be true."""
        raise TypeError(f"an attribute is read with `await proxy.{self._name}`")

    def __repr__(self) -> str:
        """Return a text which shows that the attribute still has to be awaited."""
        return f"<await {self._proxy!r}.{self._name}>"

    async def _read(self) -> Any:
        *attempts, last = forwarding.reads_of(self._proxy._concoord_class, self._name)  # noqa: SLF001
        for method in attempts:
            try:
                return await _read(self._proxy, self._name, method)
            except BeyondReachError:
                continue
        return await _read(self._proxy, self._name, last)


class AwaitedProxy(BaseObjectProxy, Generic[T_co]):
    """The proxy that `aio.Session.get` returns. Await its method calls and its attributes.

    >>> async def main():
    ...     with concoord.aio.open("./data", shop) as db:
    ...         alice = db.get(Account, "alice")
    ...         await alice.deposit(50)
    ...         return await alice.balance
    >>> asyncio.run(main())
    50

    Python can't await `len`, `in`, `bool` or an assignment. Name the operator instead, as in `await
    cart.__setitem__(0, "tea")`. Your class must have that method. Type checkers don't know the
    methods of this proxy, so use `aio.call` for a fully checked call.
    """

    __slots__ = ()

    @classmethod
    def _for_class(cls, hosted: type) -> Any:
        return _proxy_class(hosted)

    def _concoord_send(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        args, kwargs = sendable(args, kwargs)
        # Inside a transaction, add the call now rather than in a coroutine. Otherwise the call
        # would be lost if the program does not await it.
        if (block := open_block()) is not None:
            class_identity.settle(self)
            return block.join_awaited(self._client, method, args, kwargs)
        return self._send(method, args, kwargs)

    async def _send(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        self._use(await class_identity.resolved(self._client, is_awaited=True))
        send = functools.partial(loop_calls.call, self._client, method, args, kwargs)
        try:
            if tracing.is_on():
                return await tracing.awaited(self._client, self._class, method, send)
            return await send()
        except NoSuchMethodError as error:
            raise explained(error, self._concoord_class, method) from None

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Attribute: ...

        async def __getitem__(self: AwaitedProxy[SupportsGetItem[K, R]], key: K) -> R: ...

    else:

        def __getattribute__(self, name: str) -> Any:
            """Return a method of the object, or an `Attribute` for any other public name.

            An operator that is written out, as in `proxy.__len__`, counts as a method.
            """
            cls = type(self)._concoord_class  # noqa: SLF001 - a member of this same class
            is_operator = name in _BY_NAME and has_operator(cls, name)
            if name.startswith("_") and not is_operator:
                return object.__getattribute__(self, name)
            if is_operator:
                return functools.partial(_call, self, forwarding.method_for(cls, name))
            if (method := forwarding.public_method(cls, name)) is not None:
                return functools.partial(_call, self, method)
            refuse_lookup_in_transaction()
            return Attribute(self, name)

    async def __aiter__(self: AwaitedProxy[Iterable[R]]) -> AsyncIterator[R]:
        """Yield the items of the object. One call fetches them all, so they are consistent."""
        if not has_operator(self._concoord_class, "__iter__"):
            raise TypeError(f"{self._concoord_class.__name__!r} object is not iterable")
        with without_place(open_block()):
            items = await _call(self, forwarding.method_for(self._concoord_class, "__iter__"))
        for item in items:
            yield item


def get(session: Any, cls: Any, name: Any, arguments: dict[str, Any]) -> Any:
    """Create the proxy that `get` of an asyncio session returns."""
    cls = typing.get_origin(cls) or cls
    if name is forwarding.NOT_GIVEN:
        name = arguments.pop("name", "")
    if usual := usual_proxy(cls, hooks.asyncio_proxy_class):
        return new_usual_proxy(usual, session, name, arguments)
    return new_proxy(_proxy_class(cls), session, name, arguments)


def call(
    proxy: AwaitedProxy[T],
    method: Callable[Concatenate[T, P], R],
    /,
    *args: P.args,
    **kwargs: P.kwargs,
) -> Coroutine[Any, Any, R]:
    """Call a method through a proxy, so that type checkers can check its arguments and result.

    >>> async def main():
    ...     with concoord.aio.open("./data", shop) as db:
    ...         return await concoord.aio.call(db.get(Account, "alice"), Account.deposit, 50)
    >>> asyncio.run(main())
    50

    Args:
        proxy: A result of `aio.Session.get`.
        method: The method, as an attribute of its class.
        *args: The positional arguments of the method.
        **kwargs: The keyword arguments of the method.

    Returns:
        A coroutine with the result of the method.
    """
    sent: Coroutine[Any, Any, R] = getattr(proxy, method.__name__)(*args, **kwargs)
    return sent


def _call(proxy: AwaitedProxy[Any], method: str, /, *args: Any, **kwargs: Any) -> Any:
    sent = proxy._concoord_send(method, args, kwargs)  # noqa: SLF001 - the class is in this module
    return _converted(sent, forwarding.receiver(proxy, method, args))


def _read(proxy: AwaitedProxy[Any], name: str, method: str) -> Any:
    sent = proxy._concoord_send(method, (), {})  # noqa: SLF001 - the class is in this module
    return _converted(sent, functools.partial(forwarding.received_attribute, proxy, name, _call))


def _converted(sent: Any, convert: Callable[[Any], Any]) -> Any:
    return forwarding.converted(sent, convert) if open_block() else _awaited(sent, convert)


async def _awaited(sent: Awaitable[Any], convert: Callable[[Any], Any]) -> Any:
    return convert(await sent)


@functools.lru_cache(maxsize=1024)
def _proxy_class(cls: type) -> Any:
    names = forwarding.operators_of(cls)
    if has_operator(cls, "__bool__") or has_operator(cls, "__len__"):
        names.append("__bool__")
    operators = {name: _operator(name) for name in names if name != "__format__"}
    own = {"__slots__": (), "__doc__": cls.__doc__, "_concoord_class": cls}
    return type(cls.__name__, (AwaitedProxy,), {**operators, **own})


def _operator(name: str) -> Callable[..., Any]:
    def forward(proxy: AwaitedProxy[Any], /, *args: Any, **kwargs: Any) -> Any:
        cls = proxy._concoord_class  # noqa: SLF001 - the class is in this module
        joins = name in ("__setitem__", "__delitem__") and open_block() is not None
        if name in _EXPRESSIONS or joins:
            return _call(proxy, forwarding.method_for(cls, name), *args, **kwargs)
        awaited = name if has_operator(cls, name) else "__len__"
        advice = "async for" if name == "__iter__" else f"await proxy.{awaited}(...)"
        raise TypeError(f"Python can't await this operator: write `{advice}`")

    return forward
