"""Turns the use of a proxy, such as `cart.total` or `len(cart)`, into calls of its object.

The proxies of `Session.get`, `LocalObjects.get` and `concoord.get` differ only in how they send a
call, and share the rest here. Each public name of such a proxy belongs to its object. So the shared
code can't be methods: the functions here take the proxy as an argument.

A call of an ordinary method has the name of that method. Any other member, such as an attribute, a
property or an operator, is called a *facet*. Its call has a name such as `_read:total`. The prefix
is the *reach* of the call: whether it may only read a stored attribute, also run code that reads,
or also change the object. A greater reach needs more rights.
"""

from __future__ import annotations

import functools
import sys
import uuid
from typing import TYPE_CHECKING, Any, NoReturn, SupportsIndex

from concoord._base import rules
from concoord._base.block import Placeholder, open_block
from concoord._base.facets import (
    BINARY,
    IN_PLACE,
    OPERATORS,
    PREFIXES,
    BeyondReachError,
    Facet,
    Kind,
    Reach,
    has_operator,
    kind_of,
    reach_of,
)
from concoord._base.old_names import keep_old_name
from concoord._base.reads import AT_ONCE
from concoord._values import arrays, items, own_copies
from concoord._values.frozen import frozen, frozen_callable
from concoord._values.marks import Mark

if TYPE_CHECKING:
    from collections.abc import Callable

ObjectName = str | SupportsIndex | uuid.UUID
"""The name of an object. `SupportsIndex` stands for an `int`, and for the integers of numpy."""


class _NotGiven:
    def __repr__(self) -> str:
        return "..."


NOT_GIVEN: Any = _NotGiven()
"""The default of a parameter for which `None` is an ordinary value, such as the name in `get`."""

_SPECIAL = {"__bool__", "__str__", "__repr__"}
"""Operators that work on every Python object. Each kind of proxy defines them itself."""


class Forwarding:
    """A proxy whose public names all belong to its object."""

    __slots__ = ()

    _concoord_class: type

    def _concoord_send(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Make a call, or add it to the open transaction."""
        raise NotImplementedError

    def _concoord_need_result(self, what: str) -> None:
        """Raise an error if a call can't return its result at once, as in a batch.

        `what` names the attribute or the operator for the message.
        """


def name_text(name: Any) -> Any:
    """Convert an integer or a UUID that names an object to text. Leave other values as they are."""
    if type(name) is str:
        return name
    if isinstance(name, int) and not isinstance(name, bool):
        return str(int(name))
    if isinstance(name, uuid.UUID):
        return str(name)
    if rules.current.has_numpy_keys and arrays.is_integer(name):
        return str(int(name))
    return name


def public_method(cls: type, name: str) -> str | None:
    """Return the name under which a method is called, or `None` if `name` is no method.

    Raise `AttributeError` for a private name.
    """
    if name.startswith("_"):
        raise AttributeError(f"{cls.__name__} has no public method '{name}'")
    kind = kind_of(cls, name)
    if kind is Kind.ORDINARY:
        return name
    return method_for(cls, name) if kind is Kind.METHOD else None


def method_for(cls: type, name: str) -> str:
    """Return the name under which a method or an operator of a class is called."""
    if kind_of(cls, name) is Kind.ORDINARY:
        return name
    return Facet(reach_of(cls, name), name, is_called=True).method


def reads_of(cls: type, name: str) -> list[str]:
    """Return the names of the calls that may read an attribute, in the order of their reach.

    The caller tries them in this order, since a class does not always show what the read needs.
    The reach says how much a call may do: read a stored attribute, run read-only code, or write.
    """
    least = reach_of(cls, name) if kind_of(cls, name) is Kind.PROPERTY else Reach.STORED
    return [prefix + name for prefix in PREFIXES[least:]]


def received(proxy: Any, result: Any) -> Any:
    """Return the proxy if a method has returned its own object, and otherwise the result."""
    return proxy if result is Mark.ITSELF or own_copies.take(result) else result


def receiver(proxy: Forwarding, method: str, args: tuple[Any, ...]) -> Callable[[Any], Any]:
    """Return the function that turns the result of a call into what the caller gets."""
    if method in items.CALLS and items.returns_items(proxy._concoord_class, method):  # noqa: SLF001 - of this module
        return functools.partial(_received_items, proxy, method, args)
    return functools.partial(received, proxy)


def _received_items(proxy: Any, method: str, args: tuple[Any, ...], result: Any) -> Any:
    result = received(proxy, result)
    return result if result is proxy else items.frozen_items(method, args, result)


def received_attribute(proxy: Any, name: str, call_of: Callable[..., Any], value: Any) -> Any:
    """Return what the caller gets for the received value of an attribute, usually a frozen copy.

    For a callable attribute, the result is a function that calls the object. It does so through
    `call_of`, which takes the proxy, the name of the call and the arguments.
    """
    if value is Mark.METHOD:
        return functools.partial(call_of, proxy, name)
    is_view = type(value) is tuple and value and value[0] is Mark.CALLABLE
    if is_view or value is Mark.CALLABLE:
        stored = functools.partial(call_of, proxy, Facet(Reach.WRITE, name, is_called=True).method)
        return frozen_callable(value[1], stored) if is_view else stored
    return proxy if value is Mark.ITSELF else frozen(value)


def converted(result: Any, convert: Callable[[Any], Any]) -> Any:
    """Return `convert(result)`. In a transaction or a batch, also convert it for `results`."""
    block = result._block if type(result) is Placeholder else open_block()  # noqa: SLF001 - of this package
    return convert(result) if block is None else block.convert_last_result(result, convert)


def call(proxy: Forwarding, method: str, /, *args: Any, **kwargs: Any) -> Any:
    """Call a method of the proxy's object."""
    result = proxy._concoord_send(method, args, kwargs)  # noqa: SLF001 - of this module
    return converted(result, receiver(proxy, method, args))


def item(proxy: Forwarding, key: Any, /) -> Any:
    """Return a copy of an item. Proxies use this function as `__getitem__`."""
    method = method_for(proxy._concoord_class, "__getitem__")  # noqa: SLF001 - of this module
    result = proxy._concoord_send(method, (key,), {})  # noqa: SLF001 - of this module
    if items.is_assigned_back(sys._getframe(1)):  # noqa: SLF001 - documented
        return received(proxy, result)
    return converted(result, receiver(proxy, method, (key,)))


def attribute(proxy: Forwarding, name: str) -> Any:
    """Return a method of the object, or a copy of its attribute."""
    cls = proxy._concoord_class  # noqa: SLF001 - of this module
    if (method := public_method(cls, name)) is not None:
        return functools.partial(call, proxy, method)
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
    """Raise `AttributeError`. Proxies use this function as `__setattr__` and `__delattr__`."""
    target = f"'{name}' of {proxy._concoord_class.__name__}"  # noqa: SLF001 - of this module
    raise AttributeError(f"can't set {target}: call a method of it that does so")


def refuse_copy(proxy: object, _memo: object = None) -> NoReturn:
    """Raise `TypeError`. Proxies use this function as `__copy__` and `__deepcopy__`."""
    raise TypeError(
        f"can't copy {proxy!r}: the copy of a proxy would change the same object. Copy its state "
        "with concoord.fields(proxy), or keep the name of the object in place of the proxy"
    )


def truth(proxy: Forwarding) -> bool:
    """Return `bool` of the object."""
    cls = proxy._concoord_class  # noqa: SLF001 - of this module
    name = next((it for it in ("__bool__", "__len__") if has_operator(cls, it)), None)
    return name is None or bool(_call_at_once(proxy, name))


def text(proxy: Forwarding) -> str:
    """Return `str` of the object, or the proxy's `repr` if the class defines no text of its own.

    Python's default text would contain a memory address, which differs between replicas.
    """
    cls = proxy._concoord_class  # noqa: SLF001 - of this module
    name = next((it for it in ("__str__", "__repr__") if has_operator(cls, it)), None)
    return repr(proxy) if name is None else str(_call_at_once(proxy, name))


def _call_at_once(proxy: Forwarding, name: str) -> Any:
    proxy._concoord_need_result(name)  # noqa: SLF001 - of this module
    return call(proxy, method_for(proxy._concoord_class, name))  # noqa: SLF001 - of this module


def operator(name: str) -> Callable[..., Any]:
    """Return the special method of a proxy class that forwards an operator."""
    if name == "__getitem__":
        return item

    def forward(proxy: Forwarding, /, *args: Any, **kwargs: Any) -> Any:
        cls = proxy._concoord_class  # noqa: SLF001 - of this module
        if not has_operator(cls, name):
            if name in BINARY | IN_PLACE:
                return NotImplemented
            raise TypeError(f"{cls.__name__!r} object has no operator {name}")
        if name in AT_ONCE:
            proxy._concoord_need_result(name)  # noqa: SLF001 - of this module
        result = call(proxy, method_for(cls, name), *args, **kwargs)
        if name in ("__iter__", "__reversed__"):
            return iter(result)
        # In a transaction or a batch, there is no result yet. `cart += items` assigns what this
        # function returns to `cart`, so it must return the proxy.
        is_open = result is None or type(result) is Placeholder
        return proxy if name in IN_PLACE and is_open else result

    forward.__name__ = forward.__qualname__ = name
    return forward


def operators_of(cls: type) -> list[str]:
    """Return the operators that a class has, except for `bool`, `str` and `repr`."""
    return [name for name in sorted(OPERATORS - _SPECIAL) if has_operator(cls, name)]


def special_methods(cls: type) -> dict[str, Any]:
    """Return the members with which a proxy class forwards the operators of `cls`."""
    # A class disables an operator by setting it to `None`. The proxy must do the same, or Python
    # would fall back to another operator, such as `__getitem__` for a loop.
    absent = {name: None for name in OPERATORS - _SPECIAL if getattr(cls, name, ...) is None}
    return absent | {name: operator(name) for name in operators_of(cls)}


@functools.lru_cache(maxsize=1024)
def with_operators(base: type, cls: type) -> Any:
    """Return a subclass of a proxy class that has exactly the operators of `cls`."""
    own = {"__slots__": (), "__doc__": cls.__doc__, "_concoord_class": cls}
    return type(base)(cls.__name__, (base,), special_methods(cls) | own)


keep_old_name(__name__)
