"""Reads, writes and copies the attributes and items of one value.

This uses the methods of built-in classes, so no setter, validator or constructor of a user runs.
"""

from __future__ import annotations

import collections
import functools
import itertools
from typing import TYPE_CHECKING, Any

from concoord._base.paths import MISSING, PYDANTIC_DICTS, Step, storage_of
from concoord._host.state.layouts import BASES
from concoord._host.state.model_state import FIELDS_SET, slots_of
from concoord._host.state.undo import copy_state
from concoord._values import frozen, frozen_instances

if TYPE_CHECKING:
    from collections.abc import Callable

MAPPINGS = collections.OrderedDict, dict
SEQUENCES = list, collections.deque, tuple
SETS = set, frozenset

_ATTRS_HASH = "_attrs_cached_hash"
"""The attribute in which a class of attrs with `cache_hash=True` keeps the hash of an instance."""


def _container_of(cls: type) -> Any:
    return next((it for it in (*MAPPINGS, *SEQUENCES, *SETS) if issubclass(cls, it)), None)


container_of: Callable[[type], Any] = functools.lru_cache(maxsize=1024)(_container_of)
"""Returns the built-in container from which a class is derived, or `None`."""


def stored_type(value: Any) -> Any:
    """Return the class of a value. A copy from another object has a subclass until it is saved."""
    return frozen_instances.plain_class(type(frozen.unfrozen(value)))


def is_immutable(value: Any) -> bool:
    """Return whether a method could only replace this value, and not assign to a part of it."""
    return issubclass(type(value), tuple) or frozen.is_declared_frozen(stored_type(value))


def attribute(holder: Any, name: str) -> Any:
    """Return a stored attribute, or `MISSING`."""
    storage = storage_of(type(holder))
    if name in storage.slots or name in storage.positions:
        return storage.read(holder, Step(name))
    attributes = storage.dict_with(holder, name)
    return MISSING if attributes is None else dict.__getitem__(attributes, name)


def attributes_of(holder: Any) -> dict[str, Any]:
    """Return the stored attributes, without caches."""
    names = storage_of(type(holder)).attribute_names(holder)
    return {name: attribute(holder, name) for name in names if name != _ATTRS_HASH}


def set_attribute(holder: Any, name: str, value: Any) -> None:
    """Assign an attribute. The value `MISSING` removes it from the holder's `__dict__`."""
    storage = storage_of(type(holder))
    if name in storage.slots:
        storage.slots[name].__set__(holder, value)
        return
    attributes = storage.dict_with(holder, name) or _dict_of(holder)
    if value is MISSING:
        del attributes[name]
    else:
        attributes[name] = value


def items_of(holder: Any) -> list[Any]:
    """Return the items of a container. In a mapping, each key comes before its value."""
    base = container_of(type(holder))
    if base in MAPPINGS:
        return list(itertools.chain.from_iterable(base.items(holder)))
    return [] if base is None else list(base.__iter__(holder))


def set_items(holder: Any, items: list[Any]) -> None:
    """Replace all items of a mutable container. `items` has the form of `items_of`."""
    base = container_of(type(holder))
    base.clear(holder)
    if base in MAPPINGS:
        for key, value in zip(items[::2], items[1::2], strict=True):
            base.__setitem__(holder, key, value)
    else:
        (base.update if base is set else base.extend)(holder, items)


def shallow_copy(holder: Any, items: list[Any] | None = None) -> Any:
    """Return a copy of a value, which may get other items in the form of `items_of`."""
    cls: Any = type(holder)
    base: Any = next(it for it in cls.__mro__ if it in BASES)
    is_fixed = base in (tuple, frozenset)
    if is_fixed:
        copy = base.__new__(cls, items_of(holder) if items is None else items)
    else:
        copy = base.__new__(cls)
    if base is collections.deque:
        base.__init__(copy, (), base.maxlen.__get__(holder))
    copy_state(holder, copy)
    if items is not None and not is_fixed:
        set_items(copy, items)
    # A pydantic model keeps a part of its attributes in containers, which the copy must not share.
    for name, slot in slots_of(cls).items():
        if name in (FIELDS_SET, *PYDANTIC_DICTS) and slot.__get__(copy) is not None:
            slot.__set__(copy, slot.__get__(copy).copy())
    if _ATTRS_HASH in storage_of(cls).attribute_names(copy):
        object.__setattr__(copy, _ATTRS_HASH, None)
    return copy


def caches_of(holder: Any) -> dict[str, Any]:
    """Return the values of the cached properties that are filled."""
    cls: Any = type(holder)
    return {name: _dict_of(holder)[name] for name in _cached_names(cls) if name in _dict_of(holder)}


def take_caches(holder: Any) -> dict[str, Any]:
    """Empty each cached property of a value, and return what they had."""
    caches = caches_of(holder)
    for name in caches:
        del _dict_of(holder)[name]
    return caches


def put_caches_back(holder: Any, caches: dict[str, Any]) -> None:
    """Undo `take_caches`."""
    _dict_of(holder).update(caches)


def mark(holder: Any, name: str, *, is_set: bool) -> None:
    """Add a field to `model_fields_set` of a pydantic model, or remove the field from there.

    Otherwise `model_dump(exclude_unset=True)` would leave a new value out.
    """
    names = fields_set(holder)
    if names is None or name.startswith("_"):
        return
    if is_set:
        names.add(name)
    else:
        names.discard(name)


def fields_set(holder: Any) -> Any:
    """Return `model_fields_set` of a pydantic model, and `None` for any other value."""
    cls: type = type(holder)
    slot = slots_of(cls).get(FIELDS_SET)
    return None if slot is None else slot.__get__(holder)


def _dict_of(holder: Any) -> dict[str, Any]:
    attributes: dict[str, Any] = object.__getattribute__(holder, "__dict__")
    return attributes


@functools.lru_cache(maxsize=1024)
def _cached_names(cls: Any) -> list[str]:
    """Return the cached properties, also if a library such as Django has its own decorator."""
    members = {name: it for base in reversed(cls.__mro__) for name, it in vars(base).items()}
    return [
        name
        for name, member in members.items()
        if cls.__dictoffset__ and "cached_property" in (it.__name__ for it in type(member).__mro__)
    ]
