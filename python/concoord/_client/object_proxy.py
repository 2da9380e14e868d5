"""The proxies that `Session.get` returns.

They have no public members of their own, so every public name refers to the hosted object.
"""

from __future__ import annotations

import typing
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar

from concoord._base import hooks
from concoord._base.argument_types import check_type
from concoord._base.facets import Facet
from concoord._base.interface import CREATE, is_declared_explicit
from concoord._base.ready_made import READY_MADE
from concoord._client import class_identity, tracing
from concoord._client.batch import refuse_in_batch
from concoord._concoord import BUILTIN_CLASSES, Client
from concoord._values import forwarding
from concoord._values.forwarding import Forwarding
from concoord._values.iterators import as_argument
from concoord.exception import NoSuchMethodError

if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Self

P = TypeVar("P", bound="BaseObjectProxy")

_WITH_OWN_PROXY = {*READY_MADE, *(it.rpartition(".")[2] for it in BUILTIN_CLASSES)}


class BaseObjectProxy(Forwarding):
    """The base class of the blocking proxy and the asyncio proxy. Its methods send no calls."""

    __slots__ = ("__weakref__", "_call", "_client")

    _class: ClassVar[str] = ""
    _client: Client
    _call: Any

    def __init_subclass__(cls) -> None:
        """Store the dotted name of the hosted class in `_class`, where the Rust client reads it."""
        if "_concoord_class" in vars(cls):
            cls._class = class_identity.defining_name(cls._concoord_class)

    def __init__(self, client: Client) -> None:
        """Create a proxy that sends its calls through this client."""
        self._use(client)

    @classmethod
    def _for_class(cls, hosted: type) -> type[Self]:
        """Return the proxy class for a hosted class: a subclass that has that class's operators."""
        proxy: type[Self] = forwarding.with_operators(typing.cast("type", cls), hosted)
        return proxy

    def _use(self, client: Client) -> None:
        object.__setattr__(self, "_client", client)

    def __setattr__(self, name: str, value: object) -> None:
        """Refuse to assign an attribute. Only `_call` may be set, since a batch replaces it."""
        if name != "_call":
            forwarding.refuse_assignment(self, name)
        object.__setattr__(self, name, value)

    def __delattr__(self, name: str) -> None:
        """Refuse to delete an attribute: only the object's own methods may change it."""
        forwarding.refuse_assignment(self, name)

    def __dir__(self) -> list[str]:
        """Return the public names of the hosted class."""
        return [it for it in dir(self._concoord_class) if not it.startswith("_")]

    def __eq__(self, other: object) -> bool:
        """Return whether both proxies refer to the same class and the same object name."""
        if not isinstance(other, BaseObjectProxy):
            return NotImplemented
        return (self._class, self._client.name) == (other._class, other._client.name)

    def __hash__(self) -> int:
        """Hash the names of the class and the object."""
        return hash((self._class, self._client.name))

    def __repr__(self) -> str:
        """Return the names of the class and the object, without a call."""
        return f"<{self._concoord_class.__qualname__} {self._client.name!r}>"

    __copy__ = __deepcopy__ = forwarding.refuse_copy

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the proxy without its connection. The unpickled proxy opens its own."""
        client = self._client
        address = client.bootstrap, client.timeout, client.name
        base = type(self).__base__
        return _copied, (base, self._concoord_class, address, client.guard, client.creation)


class ObjectProxy(BaseObjectProxy):
    """The blocking proxy: each call waits for its reply. `AwaitedProxy` is for asyncio."""

    __slots__ = ()

    def _use(self, client: Client) -> None:
        object.__setattr__(self, "_client", client)
        object.__setattr__(self, "_call", tracing.calls_of(client, self._class))

    def _concoord_send(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        class_identity.settle(self)
        if args or kwargs:
            args, kwargs = sendable(args, kwargs)
        try:
            return self._call(method, *args, **kwargs)
        except NoSuchMethodError as error:
            raise explained(error, self._concoord_class, method) from None

    def _concoord_need_result(self, what: str) -> None:
        refuse_in_batch(self, what)

    __getattr__ = forwarding.attribute
    __bool__ = forwarding.truth
    __str__ = forwarding.text


def get(session: Any, cls: Any, name: Any, arguments: dict[str, Any]) -> Any:
    """Create the proxy that `Session.get` returns."""
    if type(cls) is not type:
        cls = typing.get_origin(cls) or cls
    if name is forwarding.NOT_GIVEN:
        name = arguments.pop("name", "")
    if usual := usual_proxy(cls, hooks.proxy_class):
        return new_usual_proxy(usual, session, name, arguments)
    proxy = new_proxy(ObjectProxy._for_class(cls), session, name, arguments)  # noqa: SLF001
    if arguments:
        forwarding.call(proxy, CREATE, **arguments)
    return proxy


def usual_proxy(cls: Any, proxy_class: Callable[[str], Any]) -> Any:
    """Return the dedicated proxy class for `cls`, or `None` if it needs an `ObjectProxy`.

    Built-in and ready-made classes, such as `Lock` and `Jobs`, have dedicated proxy classes.
    """
    check_type("cls", cls, type, "a class")
    is_own = cls.__module__.startswith(("concoord.object.", "concoord.proxy", "concoord.aio"))
    if is_own and cls.__name__ in _WITH_OWN_PROXY:
        return proxy_class(cls.__name__)
    # `cls` may be a proxy class already, made by `proxy_for` or `concoord object`.
    return cls if hasattr(cls, "_open_client") else None


def new_usual_proxy(proxy: Any, session: Any, name: Any, arguments: dict[str, Any]) -> Any:
    """Create a proxy of a class that `usual_proxy` has returned."""
    if "name" in arguments:
        raise TypeError(
            f"the proxy class {proxy.__name__} takes `name` as the name of its object: pass a name "
            "to the constructor with concoord.create(proxy, name=...)"
        )
    return proxy(name=forwarding.name_text(name), session=session, **arguments)


def new_proxy(proxy: type[P], session: Any, name: Any, arguments: dict[str, Any]) -> P:
    """Create a proxy that uses the client of `session`.

    If there are constructor `arguments`, the first call of the proxy creates the object with them.
    """
    name = forwarding.name_text(name)
    check_type("name", name, str, "a str, an int or a UUID")
    client: Client = session._client.object(proxy, name)  # noqa: SLF001 - private to users, not to this package
    if arguments and is_declared_explicit(proxy._concoord_class):  # noqa: SLF001 - the class is in this module
        raise TypeError(f"objects of {client.class_name} need concoord.create(proxy, ...)")
    return proxy(client.created_with(arguments) if arguments else client)


def sendable(args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, dict[str, Any]]:
    """Replace each argument that is an iterator by its items, since an iterator can't be sent."""
    return tuple(map(as_argument, args)), {name: as_argument(it) for name, it in kwargs.items()}


def explained(error: NoSuchMethodError, cls: type, method: str) -> NoSuchMethodError:
    """Return a clearer error if the replicas have refused an attribute or an operator.

    The name of such a call (a *facet*) contains a colon, as in `_stored:total`. Any other error is
    returned unchanged.
    """
    if ":" not in method or method not in str(error):
        return error
    return NoSuchMethodError(
        f"clients can't use {cls.__name__}.{Facet.of(method).name}. Possible reasons: it is marked "
        "@concoord.internal; it is another name for a method marked @concoord.unrecorded; or the "
        "cluster runs another version of the class"
    )


def _copied(base: Any, cls: type, address: tuple[Any, ...], guard: Any, creation: Any) -> Any:
    bootstrap, timeout, name = address
    proxy = base._for_class(cls)  # noqa: SLF001 - the class is in this module
    client = class_identity.lazy_client(bootstrap, timeout, proxy, name)
    return proxy(client.with_parts(guard, creation))
