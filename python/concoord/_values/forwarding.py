"""Turns what Python does with a proxy into calls of its object.

The proxies of `Session.get`, `LocalObjects.get` and `concoord.get` differ only in how they send a
call. They have no public names, so all functions here take them as an argument.
"""

from __future__ import annotations

import functools
import uuid
from typing import TYPE_CHECKING, Any, NoReturn

from concoord._base.block import Placeholder, open_block
from concoord._base.facets import (
    BINARY,
    IN_PLACE,
    OPERATORS,
    BeyondReachError,
    Facet,
    Kind,
    Reach,
    has_operator,
    kind_of,
    reach_of,
)
from concoord._base.old_names import keep_old_name
from concoord._values import own_copies
from concoord._values.frozen import frozen, frozen_callable
from concoord._values.marks import Mark

if TYPE_CHECKING:
    from collections.abc import Callable

ObjectName = str | int | uuid.UUID

_SPECIAL = {"__bool__", "__str__", "__repr__"}
"""Python has these for all objects, so each kind of proxy decides what they do."""

_AT_ONCE = {
    "__len__", "__contains__", "__iter__", "__reversed__", "__format__", "__int__", "__float__",
    "__complex__", "__index__",
}  # fmt: skip
"""Python itself uses the results of these operators."""


class Forwarding:
    """A proxy whose public names all belong to its object."""

    __slots__ = ()

    _concoord_class: type

    def _concoord_send(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Make a call, or add it to the open transaction."""
        raise NotImplementedError

    def _concoord_need_result(self, what: str) -> None:
        """Raise an error if the next call would return `None` in place of its result."""


def name_text(name: Any) -> Any:
    """Return the text for an integer or a UUID as the name of an object, and all else as it is."""
    if isinstance(name, int) and not isinstance(name, bool):
        return str(int(name))
    return str(name) if isinstance(name, uuid.UUID) else name


def is_method(cls: type, name: str) -> bool:
    """Return whether a name needs no call until it is called. Refuse private names."""
    if name.startswith("_"):
        raise AttributeError(f"{cls.__name__} has no public method '{name}'")
    return kind_of(cls, name) in (Kind.ORDINARY, Kind.METHOD)


def method_for(cls: type, name: str) -> str:
    """Return the method of the call for a method or an operator of a class."""
    if kind_of(cls, name) is Kind.ORDINARY:
        return name
    return Facet(reach_of(cls, name), name, is_called=True).method


def reads_of(cls: type, name: str) -> list[str]:
    """Return the calls that may read an attribute, those that need the least rights first."""
    kind = kind_of(cls, name)
    least = Reach.STORED
    if kind is Kind.PROPERTY:
        least = reach_of(cls, name)
    elif open_block() is not None:
        # A transaction can't try again.
        is_dynamic = kind is Kind.NOTHING and has_operator(cls, "__getattr__")
        if is_dynamic or has_operator(cls, "__getattribute__"):
            least = Reach.WRITE
        elif kind is Kind.CONSTANT:
            least = Reach.READ
    return [Facet(it, name, is_called=False).method for it in Reach if it >= least]


def received(proxy: Any, result: Any) -> Any:
    """Return what the caller gets for the result of a method."""
    return proxy if result is Mark.ITSELF or own_copies.take(result) else result


def received_attribute(proxy: Any, name: str, call_of: Callable[..., Any], value: Any) -> Any:
    """Return the same for an attribute. `call_of` takes the proxy, a method and its arguments."""
    if value is Mark.METHOD:
        return functools.partial(call_of, proxy, name)
    stored = functools.partial(call_of, proxy, Facet(Reach.WRITE, name, is_called=True).method)
    if value is Mark.CALLABLE:
        return stored
    if type(value) is tuple and value and value[0] is Mark.CALLABLE:
        return frozen_callable(value[1], stored)
    return proxy if value is Mark.ITSELF else frozen(value)


def converted(result: Any, convert: Callable[[Any], Any]) -> Any:
    """Convert a result now, or at the end of its transaction."""
    block = open_block() if type(result) is Placeholder else None
    if block is None:
        return convert(result)
    block.convert_last_result(convert)
    return result


def call(proxy: Forwarding, method: str, /, *args: Any, **kwargs: Any) -> Any:
    """Call the object."""
    result = proxy._concoord_send(method, args, kwargs)  # noqa: SLF001 - of this module
    return converted(result, functools.partial(received, proxy))


def attribute(proxy: Forwarding, name: str) -> Any:
    """Return a method of the object, or a copy of its attribute."""
    cls = proxy._concoord_class  # noqa: SLF001 - of this module
    if is_method(cls, name):
        return functools.partial(call, proxy, method_for(cls, name))
    proxy._concoord_need_result(f"the attribute '{name}'")  # noqa: SLF001 - of this module
    *attempts, last = reads_of(cls, name)
    convert = functools.partial(received_attribute, proxy, name, call)
    for method in attempts:
        try:
            return converted(proxy._concoord_send(method, (), {}), convert)  # noqa: SLF001
        except BeyondReachError:
            continue
    return converted(proxy._concoord_send(last, (), {}), convert)  # noqa: SLF001


def refuse_assignment(proxy: Forwarding, name: str, _: object = None) -> NoReturn:
    """Stand for `__setattr__` and `__delattr__`."""
    target = f"'{name}' of {proxy._concoord_class.__name__}"  # noqa: SLF001 - of this module
    raise AttributeError(f"can't set {target}: call a method of it that does so")


def truth(proxy: Forwarding) -> bool:
    """Return `bool` of the object."""
    cls = proxy._concoord_class  # noqa: SLF001 - of this module
    name = next((it for it in ("__bool__", "__len__") if has_operator(cls, it)), None)
    return name is None or bool(_call_at_once(proxy, name))


def text(proxy: Forwarding) -> str:
    """Return `str` of the object. Python's default has an address, so the proxy replaces it."""
    cls = proxy._concoord_class  # noqa: SLF001 - of this module
    name = next((it for it in ("__str__", "__repr__") if has_operator(cls, it)), None)
    return repr(proxy) if name is None else str(_call_at_once(proxy, name))


def _call_at_once(proxy: Forwarding, name: str) -> Any:
    proxy._concoord_need_result(name)  # noqa: SLF001 - of this module
    return call(proxy, method_for(proxy._concoord_class, name))  # noqa: SLF001 - of this module


def operator(name: str) -> Callable[..., Any]:
    """Return the special method of a proxy class that forwards an operator."""

    def forward(proxy: Forwarding, /, *args: Any, **kwargs: Any) -> Any:
        cls = proxy._concoord_class  # noqa: SLF001 - of this module
        if not has_operator(cls, name):
            if name in BINARY | IN_PLACE:
                return NotImplemented
            raise TypeError(f"{cls.__name__!r} object has no operator {name}")
        if name in _AT_ONCE:
            proxy._concoord_need_result(name)  # noqa: SLF001 - of this module
        result = call(proxy, method_for(cls, name), *args, **kwargs)
        if name in ("__iter__", "__reversed__"):
            return iter(result)
        # A transaction or a batch has no result yet, and the variable must keep the proxy.
        is_open = result is None or type(result) is Placeholder
        return proxy if name in IN_PLACE and is_open else result

    forward.__name__ = forward.__qualname__ = name
    return forward


def operators_of(cls: type) -> list[str]:
    """Return the operators of a class that its proxies forward as they are."""
    return [name for name in sorted(OPERATORS - _SPECIAL) if has_operator(cls, name)]


@functools.lru_cache(maxsize=1024)
def with_operators(base: type, cls: type) -> Any:
    """Return a subclass of a proxy class that has exactly the operators of `cls`."""
    # Where the class has `None`, Python must not fall back to another operator.
    absent = {name: None for name in OPERATORS - _SPECIAL if getattr(cls, name, ...) is None}
    present = {name: operator(name) for name in operators_of(cls)}
    own = {"__slots__": (), "__doc__": cls.__doc__, "_concoord_class": cls}
    return type(base)(cls.__name__, (base,), {**absent, **present, **own})


keep_old_name(__name__)
