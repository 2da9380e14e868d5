"""Makes the copy of an attribute or item refuse changes, which its object would never see.

A proxy returns a copy of each attribute, so `cart.items.append(1)` would change only that copy. To
*freeze* a copy is to replace its lists, dicts, sets and containers of `collections` by subclasses
that raise `TypeError` at a change, and to make its arrays read-only. Its instances refuse
assignments, as `frozen_instances.py` describes.

In a client, a copy stays frozen. In a method, it refuses changes only until the call that has got
the copy ends. The reason is that an object may store the copy: a replica that loads this object
from its record gets plain values, and all replicas must behave alike.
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
import functools
import itertools
import logging
import pathlib
import sys
import threading
import types
import uuid
from typing import TYPE_CHECKING, Any, cast

from concoord._base import rules
from concoord._values import frozen_instances, frozendicts
from concoord._values.frozen_instances import is_named_as_cache
from concoord._values.warning_signs import signs

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

_LOST = (
    "so the change would be lost: call a method of the object that makes it, or change a .copy()"
)

_CHANGES = (
    "__setitem__", "__delitem__", "__iadd__", "__isub__", "__imul__", "__ior__", "__iand__",
    "__ixor__", "append", "appendleft", "extend", "extendleft", "insert", "remove", "pop",
    "popleft", "popitem", "clear", "sort", "reverse", "rotate", "update", "subtract", "setdefault",
    "move_to_end", "add", "discard", "difference_update", "intersection_update",
    "symmetric_difference_update",
)  # fmt: skip

_OF_COPY = ("__or__", "__ror__", "__add__", "__mul__", "__rmul__")
"""Operators that run on a plain copy, since some base classes would return a frozen result."""

_SCALARS = frozenset({
    str, int, float, bytes, bool, type(None), decimal.Decimal, uuid.UUID, datetime.date,
    datetime.time, datetime.datetime, datetime.timedelta, datetime.timezone, complex, range,
    pathlib.PurePosixPath, pathlib.PureWindowsPath, pathlib.PosixPath,
})  # fmt: skip

_SHARED = type, types.FunctionType, types.ModuleType, logging.Logger
"""Pickle stores instances of these classes by name, so a copy shares them with its original."""

_MARKS_OF_FIELDS = "__dataclass_fields__", "__attrs_attrs__", "__pydantic_validator__"
"""A dataclass, an attrs class and a model of pydantic each have one of these."""

_DICTS_OF_MODELS = "__pydantic_private__", "__pydantic_extra__"
"""The dicts in which a model of pydantic keeps its private and its extra attributes."""


class _Call(threading.local):
    """What the running call of a hosted method has frozen."""

    containers: dict[int, Any] | None = None
    """The containers, by their ids. Only these refuse changes.

    In a client, this is `None`, and all frozen containers refuse changes.
    """
    thaws: list[Callable[[], object]] | None = None
    """In an atomic method: the functions that let its instances and arrays accept changes again."""


_this_call = _Call()


def begin_call() -> None:
    """Begin a call in a worker. The containers that earlier calls froze now accept changes.

    A frozen container is a part of an attribute's copy, and raises `TypeError` at a change.
    """
    _this_call.containers = {}


@contextlib.contextmanager
def local_call() -> Iterator[None]:
    """Treat the block as a call in a worker. Afterwards, this thread is a client again."""
    before = _this_call.containers
    begin_call()
    try:
        yield
    finally:
        _this_call.containers = before


def begin_atomic() -> bool:
    """Begin an atomic method. Return whether it is the outermost, and so must call `end_atomic`."""
    if _this_call.thaws is not None:
        return False
    _this_call.thaws = []
    return True


def end_atomic() -> None:
    """Thaw the instances and arrays that were frozen during the outermost atomic method.

    This can't wait for the next call. That may be a read, which only one replica runs, and a
    checkpoint must find the same classes on all replicas.
    """
    thaws = _this_call.thaws
    _this_call.thaws = None
    for thaw in thaws or ():
        thaw()


def _note(container: Any) -> None:
    if _this_call.containers is not None:
        _this_call.containers[id(container)] = container


def _note_thaw(thaw: Callable[[], object]) -> None:
    if _this_call.thaws is not None and rules.current.freezes_instances:
        _this_call.thaws.append(thaw)


class _Seen(dict[int, tuple[Any, Any]]):
    """Maps the id of each visited value to that value and its frozen form.

    A copy from another object of the same worker may have cycles, so no value is visited twice.
    """

    def __init__(self) -> None:
        self.instances: list[Any] = []
        """The visited instances whose attributes are not frozen yet."""


def frozen(value: Any) -> Any:
    """Return an equal value that refuses changes.

    The instances in `value` are changed in place, so `value` must be a copy that nobody else uses.
    """
    # This makes a worker call `begin_call` before its next call.
    signs.add("the copy of an attribute")
    if type(value) in _SCALARS:
        return value
    seen = _Seen()
    result = _frozen(value, seen)
    # A long chain of instances would exceed the recursion limit, so a loop visits the instances.
    while seen.instances:
        instance = seen.instances.pop()
        _freeze_attributes(instance, seen)
        if rules.current.freezes_instances:
            _refuse_assignments(instance)
    return result


def frozen_callable(items: list[Any] | dict[Any, Any], call: Callable[..., Any]) -> Any:
    """Freeze the items of a view that can also be called, such as `graph.edges` in networkx.

    The result is a frozen list or dict. A call of the result goes to the function `call`.
    """
    result = _CALLABLE[type(items)](frozen(items))
    result.call = call
    _note(result)
    return result


def unfrozen(value: Any) -> Any:
    """Return a plain container with the items of a frozen one, and any other value as it is.

    A frozen container is a part of an attribute's copy, and raises `TypeError` at a change.
    """
    base = _BASES.get(type(value))
    return value if base is None else _filled(_empty_like(value, base), base, value)


def _frozen(value: Any, seen: _Seen) -> Any:
    cls = type(value)
    if cls in _SCALARS or issubclass(cls, enum.Enum) or _is_fraction(cls):
        return value
    if frozen_instances.is_frozen_class(cls):
        return value
    if id(value) in seen:
        return seen[id(value)][1]
    if cls in _FROZEN:
        result = _empty_like(value, _FROZEN[cls])
        seen[id(value)] = value, result
        _note(result)
        if cls in (list, dict) and _has_only_scalars(value):
            (dict.update if cls is dict else list.extend)(result, value)
            return result
        if cls is set or issubclass(cls, dict):
            _freeze_instances_in(value, seen)
        if cls is set:
            return _filled(result, cls, value)
        if issubclass(cls, dict):
            return _filled(result, cls, {key: _frozen(it, seen) for key, it in value.items()})
        return _filled(result, cls, [_frozen(it, seen) for it in value])
    if cls is frozenset:
        seen[id(value)] = value, value
        _freeze_instances_in(value, seen)
        return value
    if frozendicts.matches(cls):
        _freeze_instances_in(value, seen)
        return cls({key: _frozen(it, seen) for key, it in value.items()})
    if cls is tuple or (issubclass(cls, tuple) and hasattr(value, "_fields")):
        result = tuple.__new__(cls, [_frozen(it, seen) for it in value])
        if cls.__dictoffset__:
            vars(result).update(vars(value))
        return result
    seen[id(value)] = value, value
    seen.instances.append(value)
    if _is_array(cls) and value.flags.writeable:
        value.setflags(write=False)
        _note_thaw(functools.partial(value.setflags, write=True))
    return value


def _has_only_scalars(container: list[Any] | dict[Any, Any]) -> bool:
    parts = (*container, *container.values()) if isinstance(container, dict) else container
    return _SCALARS.issuperset(map(type, parts))


def _freeze_instances_in(values: Iterable[Any], seen: _Seen) -> None:
    """Freeze the instances within values that must not be replaced, such as the keys of a dict."""
    for value in values:
        if type(value) not in _SCALARS:
            _frozen(value, seen)


def _freeze_attributes(value: Any, seen: _Seen) -> None:
    cls = type(value)
    fields = _fields(value)
    for name in itertools.filterfalse(is_named_as_cache, fields):
        object.__setattr__(value, name, _frozen(getattr(value, name), seen))
    for attributes in _dicts_of_model(value):
        if rules.current.freezes_instances:
            _freeze_values(attributes, seen)
        else:
            _freeze_instances_in(attributes.values(), seen)
    if _is_ordinary(cls) or dataclasses.is_dataclass(cls) or hasattr(cls, "__attrs_attrs__"):
        _freeze_ordinary(value, seen)
    if issubclass(cls, dict):
        dict.update(value, {key: _frozen(it, seen) for key, it in dict.items(value)})
    elif issubclass(cls, list):
        list.__setitem__(value, slice(None), [_frozen(it, seen) for it in list.__iter__(value)])
    if cls.__dictoffset__ and not isinstance(value, _SHARED):
        # This read creates the `__dict__` of an exception or the like, and so changes its pickle
        # (see `lazy_dicts.py`). Release 2.3 reads it, and all releases must store the same records.
        object.__getattribute__(value, "__dict__")


def _freeze_ordinary(value: Any, seen: _Seen) -> None:
    cls: Any = type(value)
    if cls.__dictoffset__:
        _freeze_values(vars(value), seen)
    for slot in _slots_of(cls):
        if not is_named_as_cache(slot.__name__):
            with contextlib.suppress(AttributeError):  # the slot is empty
                slot.__set__(value, _frozen(slot.__get__(value), seen))


def _freeze_values(attributes: dict[str, Any], seen: _Seen) -> None:
    state = {name: it for name, it in attributes.items() if not is_named_as_cache(name)}
    attributes.update({name: _frozen(it, seen) for name, it in state.items()})


def _refuse_assignments(instance: Any) -> None:
    cls: Any = type(instance)
    changing_methods = _methods_to_refuse(cls)
    # The instance may be a sentinel, which is shared with its module instead of being copied.
    is_bare = cls.__init__ is object.__init__ and not getattr(instance, "__dict__", None)
    if changing_methods is None or (is_bare and not _slots_of(cls)):
        return
    if frozen_instances.freeze(instance, changing_methods):
        _note_thaw(functools.partial(frozen_instances.thaw, instance))


@functools.lru_cache(maxsize=1024)
def _methods_to_refuse(cls: Any) -> tuple[str, ...] | None:
    """Return the methods that a frozen instance refuses, or `None` if it must keep its class."""
    # Python changes an exception when it is raised, and an iterator when it is read.
    if issubclass(cls, BaseException) or hasattr(cls, "__next__") or is_declared_frozen(cls):
        return None
    if issubclass(cls, tuple(_FROZEN)):
        return _CHANGES
    has_fields = any(hasattr(cls, it) for it in _MARKS_OF_FIELDS) and not _may_be_shared(cls)
    return () if has_fields or _is_ordinary(cls) or hasattr(cls, "__concoord_origin__") else None


def is_declared_frozen(cls: Any) -> bool:
    """Return whether a dataclass, a model or an attrs class is declared as frozen."""
    if dataclasses.is_dataclass(cls):
        return bool(cast("Any", cls).__dataclass_params__.frozen)
    if hasattr(cls, "__pydantic_validator__"):
        return bool(getattr(cls, "model_config", {}).get("frozen"))
    return cls.__setattr__ is getattr(sys.modules.get("attr._make"), "_frozen_setattrs", None)


def _dicts_of_model(instance: object) -> list[dict[str, Any]]:
    """Return the `_DICTS_OF_MODELS` that an instance has. Only a model of pydantic has any."""
    if not hasattr(type(instance), "__pydantic_validator__"):
        return []
    found = (getattr(instance, name, None) for name in _DICTS_OF_MODELS)
    return [it for it in found if it is not None]


@functools.lru_cache(maxsize=1024)
def _slots_of(cls: type) -> list[Any]:
    """Return the descriptors of the slots of a class and its bases."""
    members = (it for base in cls.__mro__ for it in vars(base).values())
    return [it for it in members if type(it) is types.MemberDescriptorType]


def _is_fraction(cls: type) -> bool:
    return cls is getattr(sys.modules.get("fractions"), "Fraction", None)


def _is_array(cls: type) -> bool:
    return cls is getattr(sys.modules.get("numpy"), "ndarray", None)


def _is_ordinary(cls: Any) -> bool:
    """Return whether pickle copies the instances of a class in its default way.

    Only then is the copy surely a new instance, which may be changed in place. A class with its own
    hooks may return a shared instance, as a logger does.
    """
    return not _may_be_shared(cls) and getattr(cls, "__setstate__", None) is None


def _may_be_shared(cls: Any) -> bool:
    """Return whether pickle may return an existing instance of a class in place of a copy."""
    hooks = "__new__", "__reduce__", "__reduce_ex__"
    is_usual = all(getattr(cls, it, None) is getattr(object, it) for it in hooks)
    return not is_usual or cls in copyreg.dispatch_table


def _fields(value: Any) -> list[str]:
    """Return the field names of a stand-in, a pydantic model, a dataclass or an attrs class."""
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
    """Return whether a container accepts changes, since an earlier call of a method froze it."""
    containers = _this_call.containers
    return containers is not None and id(container) not in containers


def _refusing(change: Any) -> Any:
    def refuse(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        if not _is_thawed(self):
            what = "an attribute or item" if rules.current.freezes_items else "an attribute"
            raise TypeError(f"this is a copy of {what}, {_LOST}")
        return change(self, *args, **kwargs)

    return refuse


def _call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
    return self.call(*args, **kwargs)


def _plain_copy(self: Any) -> Any:
    return unfrozen(self) if _is_thawed(self) else copy.deepcopy(self)


def _of_copy(name: str) -> Any:
    return lambda self, other: getattr(unfrozen(self), name)(other)


def _default(self: Any, key: object) -> Any:
    """Replace `__missing__` of a `defaultdict`. While frozen, it does not store the default."""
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
    if base is collections.defaultdict:
        members["__missing__"] = _default
    return type(f"frozen_{base.__name__}", (base,), members)


def _reduced(self: Any, protocol: int) -> Any:
    """Replace `__reduce_ex__`, so that a frozen container is pickled and copied as a plain one."""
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
