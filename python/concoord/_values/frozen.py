"""Makes the copy of an attribute refuse changes, which would be lost.

In a worker, that ends with the call. An object may store the copy, and its record loads as a
plain one.
"""

from __future__ import annotations

import collections
import contextlib
import copy
import copyreg
import dataclasses
import datetime
import decimal
import enum
import itertools
import logging
import pathlib
import sys
import types
import uuid
from typing import TYPE_CHECKING, Any

from concoord._base import program_warnings
from concoord._values import caches, changed_copies, opaque_copies
from concoord._values.warning_signs import signs

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

ADVICE = (
    "this is a copy of an attribute, so the change would be lost: call a method of the object "
    "that makes it, or change a .copy()"
)

_CHANGES = (
    "__setitem__", "__delitem__", "__iadd__", "__isub__", "__imul__", "__ior__", "__iand__",
    "__ixor__", "append", "appendleft", "extend", "extendleft", "insert", "remove", "pop",
    "popleft", "popitem", "clear", "sort", "reverse", "rotate", "update", "subtract", "setdefault",
    "move_to_end", "add", "discard", "difference_update", "intersection_update",
    "symmetric_difference_update",
)  # fmt: skip

_OF_COPY = ("__or__", "__ror__", "__add__", "__mul__", "__rmul__")
"""Some bases would build the result of these in their subclass."""

_SCALARS = frozenset({
    str, int, float, bytes, bool, type(None), decimal.Decimal, uuid.UUID, datetime.date,
    datetime.time, datetime.datetime, datetime.timedelta, datetime.timezone, complex, range,
    pathlib.PurePosixPath, pathlib.PureWindowsPath, pathlib.PosixPath,
})  # fmt: skip

_SHARED = type, types.FunctionType, types.ModuleType, logging.Logger
"""A copy has the same one of these as its original."""

_of_this_call: dict[int, Any] | None = None
"""The containers that refuse changes, by their ids. `None` outside of a worker, where all do."""


def begin_call() -> None:
    """Let the copies of earlier calls accept changes."""
    global _of_this_call
    _of_this_call = {}
    changed_copies.begin_call()


def warnings_of_call() -> list[str]:
    """Return a warning for each change of a copy that the running call of a worker has made."""
    texts = changed_copies.warnings_of_call()
    if _of_this_call and any(map(_is_changed, _of_this_call.values())):
        texts.append(changed_copies.LIST_WARNING)
    return texts


def _is_changed(container: Any) -> bool:
    """Return whether C code such as `heapq` has gone around the methods of a list."""
    first = getattr(container, "_first_items", None)
    return first is not None and not changed_copies.are_same(first, container)


def _warn_if_changed(self: Any) -> None:
    if _of_this_call is None and _is_changed(self):
        program_warnings.show([changed_copies.LIST_WARNING], may_raise=False)


def _note(container: Any) -> None:
    if _of_this_call is not None:
        _of_this_call[id(container)] = container


class _Seen(dict[int, tuple[Any, Any]]):
    """Has each value with its result, since a copy within a worker may have cycles."""

    def __init__(self) -> None:
        self.instances: list[Any] = []
        """Those whose attributes are not frozen yet."""
        self.opaque: list[Any] = []
        """Those whose changes show only in their pickles."""


def frozen(value: Any) -> Any:
    """Return a value whose containers refuse changes. It takes over the parts of this one."""
    signs.add("the copy of an attribute")
    changed_copies.release_unused()
    seen = _Seen()
    result = _frozen(value, seen)
    # No recursion, since a chain of instances may be long.
    while seen.instances:
        _freeze_attributes(seen.instances.pop(), seen)
    opaque_copies.watch(seen.opaque)
    return result


def frozen_callable(items: list[Any] | dict[Any, Any], call: Callable[..., Any]) -> Any:
    """As `frozen`, for the items of a view that can also be called, as `graph.edges` can."""
    result = _CALLABLE[type(items)](frozen(items))
    result.call = call
    _note(result)
    return result


def unfrozen(value: Any) -> Any:
    """Return a plain container with the same items. Return all other values as they are."""
    base = _BASES.get(type(value))
    return value if base is None else _filled(_empty_like(value, base), base, value)


def _frozen(value: Any, seen: _Seen) -> Any:
    cls = type(value)
    if cls in _SCALARS or issubclass(cls, enum.Enum) or _is_fraction(cls):
        return value
    if id(value) in seen:
        return seen[id(value)][1]
    if cls in _FROZEN:
        result = _empty_like(value, _FROZEN[cls])
        seen[id(value)] = value, result
        _note(result)
        if cls is set or issubclass(cls, dict):
            _watch_all(value, seen)
        if cls is set:
            return _filled(result, cls, value)
        if issubclass(cls, dict):
            return _filled(result, cls, {key: _frozen(it, seen) for key, it in value.items()})
        items = [_frozen(it, seen) for it in value]
        if cls is list:
            result._first_items = items  # noqa: SLF001 - of this module
        return _filled(result, cls, items)
    if cls is frozenset:
        seen[id(value)] = value, value
        _watch_all(value, seen)
        return value
    if cls is tuple or (issubclass(cls, tuple) and hasattr(value, "_fields")):
        result = tuple.__new__(cls, [_frozen(it, seen) for it in value])
        if cls.__dictoffset__:
            vars(result).update(vars(value))
        return result
    seen[id(value)] = value, value
    seen.instances.append(value)
    if _is_array(cls):
        value.setflags(write=False)
    return value


def _watch_all(values: Iterable[Any], seen: _Seen) -> None:
    """Watch the instances in values that must stay in their places, such as the keys of a dict."""
    for value in values:
        if type(value) not in _SCALARS:
            _frozen(value, seen)


def _freeze_attributes(value: Any, seen: _Seen) -> None:
    cls = type(value)
    fields = _fields(value)
    for name in itertools.filterfalse(caches.is_named_as_cache, fields):
        object.__setattr__(value, name, _frozen(getattr(value, name), seen))
    for part in changed_copies.parts_of_model(value):
        # Its own containers are only compared: a read may fill a private one.
        _watch_all(part.values(), seen)
    if _is_ordinary(cls) or dataclasses.is_dataclass(cls) or hasattr(cls, "__attrs_attrs__"):
        _freeze_ordinary(value, seen)
    if issubclass(cls, dict):
        dict.update(value, {key: _frozen(it, seen) for key, it in dict.items(value)})
    elif issubclass(cls, list):
        list.__setitem__(value, slice(None), [_frozen(it, seen) for it in list.__iter__(value)])
    if isinstance(value, _SHARED):
        return
    is_opaque = not fields and _pickles_itself(cls)
    changed_copies.watch(value, is_opaque=is_opaque)
    # An array is read-only, but not the objects in it.
    if is_opaque and (not _is_array(cls) or value.dtype.hasobject):
        seen.opaque.append(value)


def _freeze_ordinary(value: Any, seen: _Seen) -> None:
    cls: Any = type(value)
    if cls.__dictoffset__:
        state = {name: it for name, it in vars(value).items() if not caches.is_named_as_cache(name)}
        vars(value).update({name: _frozen(it, seen) for name, it in state.items()})
    for slot in changed_copies.slots_of(cls):
        if not caches.is_named_as_cache(slot.__name__):
            with contextlib.suppress(AttributeError):  # it is empty
                slot.__set__(value, _frozen(slot.__get__(value), seen))


def _is_fraction(cls: type) -> bool:
    return cls is getattr(sys.modules.get("fractions"), "Fraction", None)


def _is_array(cls: type) -> bool:
    return cls is getattr(sys.modules.get("numpy"), "ndarray", None)


def _pickles_itself(cls: type) -> bool:
    has_own_state = getattr(cls, "__getstate__", None) is not getattr(object, "__getstate__", None)
    return has_own_state or not _is_ordinary(cls)


def _is_ordinary(cls: Any) -> bool:
    """Return whether a copy is surely a new instance. That of a logger or a class is shared."""
    hooks = "__new__", "__reduce__", "__reduce_ex__", "__setstate__"
    is_usual = all(getattr(cls, it, None) is getattr(object, it, None) for it in hooks)
    return is_usual and cls not in copyreg.dispatch_table


def _fields(value: Any) -> list[str]:
    """Return the fields of a stand-in, a pydantic model, a dataclass or an attrs class."""
    cls = type(value)
    if hasattr(cls, "__concoord_origin__") or hasattr(cls, "__pydantic_validator__"):
        return list(getattr(value, "__dict__", ()))
    if dataclasses.is_dataclass(cls):
        fields = dataclasses.fields(cls)
    else:
        fields = getattr(cls, "__attrs_attrs__", ())
    return [it.name for it in fields if hasattr(value, it.name)]


def _empty_like(value: Any, cls: Any) -> Any:
    if issubclass(cls, collections.deque):
        return cls((), value.maxlen)
    if issubclass(cls, collections.defaultdict):
        return cls(value.default_factory)
    return cls.__new__(cls)


def _filled(empty: Any, base: Any, items: Any) -> Any:
    if issubclass(base, dict):
        for key, item in items.items():
            base.__setitem__(empty, key, item)
    elif base is set:
        set.update(empty, items)
    else:
        base.extend(empty, items)
    return empty


def _is_thawed(container: Any) -> bool:
    return _of_this_call is not None and id(container) not in _of_this_call


def _refusing(change: Any) -> Any:
    def refuse(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        if not _is_thawed(self):
            raise TypeError(ADVICE)
        return change(self, *args, **kwargs)

    return refuse


def _call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
    return self.call(*args, **kwargs)


def _plain_copy(self: Any) -> Any:
    return unfrozen(self) if _is_thawed(self) else copy.deepcopy(self)


def _of_copy(name: str) -> Any:
    return lambda self, other: getattr(unfrozen(self), name)(other)


def _default(self: Any, key: object) -> Any:
    if _is_thawed(self):
        return collections.defaultdict.__missing__(self, key)
    if self.default_factory is None:
        raise KeyError(key)
    return frozen(self.default_factory())


def _frozen_class(base: Any) -> type:
    members: dict[str, Any] = {
        "__slots__": (),
        "copy": _plain_copy,
        "__copy__": _plain_copy,
        "__reduce_ex__": _reduced,
        "__repr__": lambda self: repr(unfrozen(self)),
    }
    members |= {name: _refusing(getattr(base, name)) for name in _CHANGES if hasattr(base, name)}
    members |= {name: _of_copy(name) for name in _OF_COPY if hasattr(base, name)}
    if base is list:
        members |= {"__slots__": ("_first_items",), "__del__": _warn_if_changed}
    if base is collections.defaultdict:
        members["__missing__"] = _default
    return type(f"frozen_{base.__name__}", (base,), members)


def _reduced(self: Any, protocol: int) -> Any:
    """Make pickles and copies plain."""
    plain = unfrozen(self)
    if type(plain) is list:
        return list, (), None, iter(plain)
    if type(plain) is dict:
        return dict, (), None, None, iter(plain.items())
    return plain.__reduce_ex__(protocol)


_FROZEN: dict[type, type] = {
    base: _frozen_class(base)
    for base in (
        list, dict, set, collections.deque, collections.OrderedDict, collections.Counter,
        collections.defaultdict,
    )
}  # fmt: skip
_CALLABLE: dict[type, type] = {
    base: type("frozen_view", (_FROZEN[base],), {"__slots__": ("call",), "__call__": _call})
    for base in (list, dict)
}
_BASES = {cls: base for base, cls in (*_FROZEN.items(), *_CALLABLE.items())}
