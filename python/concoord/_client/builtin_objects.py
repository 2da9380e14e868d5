"""Local classes and proxy classes of the built-in objects, which are written in Rust."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple

from concoord._base.duration import Duration, optional_seconds
from concoord._base.interface import INIT, parse_interface
from concoord._client.item_methods import with_frozen_lookups
from concoord._client.lock_proxy import Holder, native
from concoord._client.pages import with_pages
from concoord._client.proxy import Proxy, class_from
from concoord._client.source import class_name
from concoord._client.subscriptable import Subscriptable
from concoord._concoord import LocalObject, builtin_interface, builtin_roles

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._base.interface import Interface


PROPERTIES = {"Barrier": ("parties", "n_waiting", "broken")}
"""For each class: methods that are properties, as in Python's own class."""


class Roles(NamedTuple):
    """The roles that the stubs of `concoord.object` declare for the methods of a class."""

    release_methods: dict[str, str]
    """The methods that acquire, and for each of them the method that releases.

    `with` uses the first pair. There is none if objects of the class can't be held.
    """
    releasing: list[str]
    """All methods that release."""
    token_methods: dict[str, str]
    """The methods that reacquire, and for each of them the method that returns the new token."""


class Local(Subscriptable):
    """A built-in object in this process. It runs the same code as on replicas."""

    __slots__ = ("__weakref__", "_call", "_object")

    _class: ClassVar[str] = ""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        """Create the object with the arguments of `__concoordinit__`."""
        self._use(LocalObject(self._class))
        if args or kwargs:
            self._call(INIT, *args, **kwargs)

    def _use(self, native: LocalObject) -> None:
        self._object = native
        self._call = native.call

    def __getstate__(self) -> bytes:
        """Return the whole state, for `pickle` and `copy`."""
        return self._object.snapshot()

    def __setstate__(self, state: bytes) -> None:
        """Restore a state that `__getstate__` returned."""
        self._use(LocalObject(self._class))
        self._object.restore(state)


class LocalHolder(Local):
    """A lock, semaphore or other object in this process that callers acquire and release."""

    __slots__ = ()

    _roles: ClassVar[Roles]

    def _use(self, native: LocalObject) -> None:
        self._object = native
        release_methods = self._roles.release_methods

        def call(method: str, /, *args: Any, **kwargs: Any) -> Any:
            result = native.call(method, *args, **kwargs)
            # Replicas return a fencing token. Return a bool instead, as `threading` does.
            return result is not False if method in release_methods else result

        self._call = call

    def __enter__(self) -> bool:
        """Acquire."""
        return bool(self._call(next(iter(self._roles.release_methods))))

    def __exit__(self, *_: object) -> None:
        """Release."""
        self._call(next(iter(self._roles.release_methods.values())))


def local_class(name: str) -> Any:
    """Create the local class of a built-in object."""
    interface = interface_by_name(name)
    cls = _class(interface, base_class(roles_by_name(name), Local, LocalHolder), "object")
    # `str()` of a local object calls the object. `str()` of a proxy only names the object.
    for text in {"__repr__", "__str__"}.intersection(method.name for method in interface.methods):
        setattr(cls, text, _text(text))
    return cls


def proxy_class(name: str) -> Any:
    """Create the proxy class of a built-in object."""
    roles = roles_by_name(name)
    cls = _class(interface_by_name(name), base_class(roles, Proxy, Holder), "proxy")
    for method in *roles.release_methods, *roles.releasing:
        setattr(cls, method, native(getattr(cls, method)))
    if name == "Map":
        cls.__setitem__ = cls.__delitem__ = _refuse_item_change
    return with_frozen_lookups(cls)


def interface_by_name(name: str) -> Interface:
    """Return the interface of a built-in class. Raise `AttributeError` if it does not exist."""
    return parse_interface(builtin_interface(_dotted(name)))


def roles_by_name(name: str) -> Roles:
    """Return the roles of a built-in class. Raise `AttributeError` if it does not exist."""
    acquiring, releasing, reacquiring = builtin_roles(_dotted(name))
    return Roles(dict(acquiring), releasing, dict(reacquiring))


def base_class(roles: Roles, plain: type, holder: type) -> type:
    """Return `plain`, or for objects that can be held, a subclass of `holder` with these roles."""
    if not roles.release_methods:
        return plain
    return type(holder.__name__, (holder,), {"__slots__": (), "_roles": roles})


def _dotted(name: str) -> str:
    return f"concoord.object.{name.lower()}.{name}"


def _class(interface: Interface, base: type, package: str) -> Any:
    name = class_name(interface)
    cls = with_pages(class_from(interface, base, f"concoord.{package}.{name.lower()}"))
    for attribute in PROPERTIES.get(name, ()):
        setattr(cls, attribute, property(getattr(cls, attribute)))
    if name == "Condition":
        cls.wait_for = _wait_for
    return cls


def _text(method: str) -> Callable[[Local], str]:
    return lambda local: str(local._call(method))  # noqa: SLF001 - `Local` is defined here


def _refuse_item_change(*_: object) -> None:
    raise TypeError(
        "'Map' object does not support item assignment or deletion: "
        "use put(key, value) or remove(key)"
    )


def _wait_for(self: Any, predicate: Callable[[], Any], timeout: Duration | None = None) -> Any:
    """Wait until `predicate()` is true, for at most `timeout` seconds. Return its last result.

    The predicate runs in this process. The caller must hold the lock, as for `wait`, and holds it
    whenever the predicate runs.
    """
    end = None if timeout is None else time.monotonic() + optional_seconds("timeout", timeout)
    while not (result := predicate()):
        remaining = None if end is None else end - time.monotonic()
        if remaining is not None and remaining <= 0:
            break
        self.wait(remaining)
    return result
