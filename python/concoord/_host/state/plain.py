"""Tells the driver's `pickling/plain.rs` which classes it may pickle itself, and how."""

from __future__ import annotations

import enum
import pickle
import types
import uuid
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._host.runtime.functions import Reference
from concoord._host.state import pickling, sentinels
from concoord._host.state.model_state import slots_of

if TYPE_CHECKING:
    from collections.abc import Callable

_FORMAT_METHODS = (
    "__reduce_ex__", "__reduce__", "__getstate__", "__setstate__", "__getnewargs_ex__",
)  # fmt: skip

_METACLASS_METHODS = "__getattribute__", "__hash__", "__eq__"


class Form(enum.IntEnum):
    """How pickle builds an instance."""

    ATTRIBUTES = 0
    """From `object.__new__` and its `__dict__`."""
    NAMED_TUPLE = 1
    STATE = 2
    """From `__new__` and a state, as its `__reduce_ex__` says."""
    CALL = 3
    """By a call of its class, as its `__reduce_ex__` says."""


class PlainClass(NamedTuple):
    """A class whose instances are pickled and loaded without code of a user."""

    form: Form
    new: Callable[..., Any]
    has_setstate: bool = False
    field_count: int = 0


class GlobalName(NamedTuple):
    """The very strings that pickle writes for a class. A pickle has each string object once."""

    module: str
    name: str


def of_constant(cls: Any) -> PlainClass | None:
    """Describe an enum, or an immutable class of a known library."""
    if _intercepts(cls):
        return None
    return of_data_only(cls) if cls is uuid.UUID else _called(cls)


def of_data_only(cls: Any) -> PlainClass | None:
    """Describe a class that is derived from `object` or `tuple`, and has no hooks of a user."""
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
    return PlainClass(Form.STATE, cls.__new__, hasattr(cls, "__setstate__"))


def global_name(cls: type) -> GlobalName | None:
    """Return the name of a class that pickle finds, unless it writes something else for it."""
    name = GlobalName(cls.__module__, cls.__qualname__)
    if {type(it) for it in name} != {str}:
        return None
    # Both have the strings from the same position on, after the protocol and the frame.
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
    """Return whether it has further methods in Python that pickling calls, or its metaclass has."""
    called = [(cls, "__getattribute__"), *((type(cls), it) for it in _METACLASS_METHODS)]
    called += [(cls, "__len__")] if issubclass(cls, tuple) else []
    return any(type(getattr(*it)) is not types.WrapperDescriptorType for it in called)


def _hides_state(cls: type) -> bool:
    """Return whether `__class__` or `__dict__` of an instance is something else than usual."""
    members = (vars(base).get(name) for base in cls.__mro__ for name in ("__class__", "__dict__"))
    return any(it is not None and not isinstance(it, _USUAL_MEMBERS) for it in members)


_USUAL_MEMBERS = types.GetSetDescriptorType, types.MemberDescriptorType
