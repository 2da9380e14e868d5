"""Finds the classes whose instances the Rust driver can pickle and load by itself.

Such a class is called *plain*. The driver's `pickling/plain.rs` writes the same bytes as `pickle`
does, but faster. This module tells it how `pickle` would rebuild an instance.
"""

from __future__ import annotations

import enum
import pickle
import types
import uuid
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._host.runtime.functions import Reference
from concoord._host.state import pickling, sentinels
from concoord._host.state.model_state import copier_of, slots_of

if TYPE_CHECKING:
    from collections.abc import Callable

_FORMAT_METHODS = (
    "__reduce_ex__", "__reduce__", "__getstate__", "__setstate__", "__getnewargs_ex__",
)  # fmt: skip

_METACLASS_METHODS = "__getattribute__", "__hash__", "__eq__"


class Form(enum.IntEnum):
    """How `pickle` rebuilds an instance of a class when it loads it."""

    ATTRIBUTES = 0
    """It calls `object.__new__`, and then fills the instance's `__dict__`."""
    NAMED_TUPLE = 1
    STATE = 2
    """It calls `__new__`, and then sets the state that `__reduce_ex__` has returned."""
    CALL = 3
    """It calls the class with the arguments that `__reduce_ex__` has returned."""


class PlainClass(NamedTuple):
    """Describes a class whose instances can be pickled and loaded without running user code."""

    form: Form
    new: Callable[..., Any]
    has_setstate: bool = False
    field_count: int = 0
    copy_model: Callable[[Any, dict[str, Any]], Any] | None = None
    """For a pydantic model: the function that `model_state.copier_of` returns."""


class GlobalName(NamedTuple):
    """The exact string objects that `pickle` writes to name a class.

    Their identity matters, because `pickle` writes each object once and then refers back to it.
    """

    module: str
    name: str


def of_constant(cls: Any) -> PlainClass | None:
    """Describe an enum or an immutable library class. Return `None` if it needs `pickle`."""
    if _intercepts(cls):
        return None
    return of_data_only(cls) if cls is uuid.UUID else _called(cls)


def of_data_only(cls: Any) -> PlainClass | None:
    """Describe a subclass of `object` or `tuple` that has no pickling hooks of the user.

    Return `None` if the driver must leave the class to `pickle`.
    """
    if sentinels.has_only_identity(cls) or _hides_state(cls) or _intercepts(cls):
        return None
    if issubclass(cls, Reference):
        return _called(cls)
    if _is_default(cls, *_FORMAT_METHODS) and not slots_of(cls):
        if _is_default(cls, "__new__", "__getnewargs__") and cls.__dictoffset__:
            return PlainClass(Form.ATTRIBUTES, object.__new__)
        if _is_named_tuple(cls):
            return PlainClass(
                Form.NAMED_TUPLE, tuple.__new__, field_count=cls.__new__.__code__.co_argcount - 1
            )
    has_setstate = hasattr(cls, "__setstate__")
    return PlainClass(Form.STATE, cls.__new__, has_setstate, copy_model=copier_of(cls))


def global_name(cls: type) -> GlobalName | None:
    """Return the module and name that `pickle` writes for a class. `None` if it writes more."""
    name = GlobalName(cls.__module__, cls.__qualname__)
    if {type(it) for it in name} != {str}:
        return None
    # Check by comparing two pickles: of the two strings, and of the class. In both, the strings
    # begin at byte 11, after the protocol number and the frame header.
    strings = pickling.dumps(tuple(name))[11:-3]
    return name if pickling.dumps(cls)[11:] == strings + _END_OF_GLOBAL else None


_END_OF_GLOBAL = pickle.STACK_GLOBAL + pickle.MEMOIZE + pickle.STOP


def _called(cls: Any) -> PlainClass:
    return PlainClass(Form.CALL, cls.__new__)


def _is_default(cls: type, *methods: str) -> bool:
    return all(getattr(cls, it, None) is getattr(object, it, None) for it in methods)


def _is_named_tuple(cls: Any) -> bool:
    is_generated = str(getattr(cls.__new__, "__module__", "")).startswith("namedtuple_")
    return issubclass(cls, tuple) and is_generated and not cls.__dictoffset__


def _intercepts(cls: type) -> bool:
    """Return whether a class or its metaclass overrides a method that pickling calls implicitly."""
    called = [(cls, "__getattribute__"), *((type(cls), it) for it in _METACLASS_METHODS)]
    called += [(cls, "__len__")] if issubclass(cls, tuple) else []
    return any(type(getattr(*it)) is not types.WrapperDescriptorType for it in called)


def _hides_state(cls: type) -> bool:
    """Return whether a class overrides `__class__` or `__dict__`, for example with a property."""
    members = (vars(base).get(name) for base in cls.__mro__ for name in ("__class__", "__dict__"))
    return any(it is not None and not isinstance(it, _USUAL_MEMBERS) for it in members)


_USUAL_MEMBERS = types.GetSetDescriptorType, types.MemberDescriptorType
