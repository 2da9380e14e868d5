"""Tells the driver's `shadow` how to read and write the values of a class.

A shape follows from the class's layout. Whatever the layout can't explain is opaque.
"""

from __future__ import annotations

import collections
import datetime
import enum
import inspect
import types
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._host.state import layouts
from concoord._host.state.model_state import slots_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

_BUILT_IN = dict, list, set, frozenset, tuple

_REDUCED = {
    collections.OrderedDict, collections.defaultdict, collections.deque, types.SimpleNamespace,
}  # fmt: skip


class Writing(enum.Enum):
    """How a value gets into a patched record."""

    TEXT = enum.auto()
    """It is a long `str` or `bytes`."""
    BUILT_IN = enum.auto()
    """It is a dict, a list, a set, a frozenset or a tuple, and of no subclass."""
    COUNTER = enum.auto()
    """It is a `collections.Counter`, whose `__reduce_ex__` would copy all its items."""
    REDUCED = enum.auto()
    """The driver writes the result of its `__reduce_ex__`, which runs no code of a user."""
    PICKLED = enum.auto()
    """`pickle` writes it, whenever the scan finds a change of its parts."""
    OPAQUE = enum.auto()
    """`pickle` writes it in each scan, since only its pickle shows a change."""


class Shape(NamedTuple):
    """How a shadow treats the values of a class."""

    cls: type
    writing: Writing
    is_mutable: bool = False
    """An undo can put other parts into such a value."""
    is_data_only: bool = False
    """Loading such a value can't fail, and runs no code of a user."""
    is_hashed_by_identity: bool = False
    """Such a value can be a key while it is only half loaded."""
    descriptors: Sequence[object] = ()
    """The slots, and the descriptor of `__dict__`."""
    dict_position: int | None = None
    """Which of the descriptors is that of `__dict__`."""
    unset: object = layouts.UNSET
    collection: type | None = None
    """The built-in container that holds its items in the same way, as `list` for a deque."""
    read_items: Callable[[Any], Iterable[Any]] | None = None
    """Reads the items, if the driver can't. In a mapping, each key comes before its value."""


def shape_of(value: Any) -> Shape:
    """Return the shape of a value. All instances of a class have the same one."""
    cls: Any = type(value)
    if cls in {str, bytes}:
        return Shape(cls, Writing.TEXT, is_data_only=True)
    by_identity = cls.__hash__ is object.__hash__
    layout = layouts.layout_of(value)
    descriptors = None if layout.is_opaque else _descriptors(cls, layout)
    if descriptors is None:
        return Shape(cls, Writing.OPAQUE, is_hashed_by_identity=by_identity)
    collection = _collection_of(cls)
    has_dict = any(name == "__dict__" for name, _ in layout.attributes[-1:])
    return Shape(
        cls,
        _writing_of(cls, layout),
        is_mutable=layout.is_mutable,
        is_data_only=layout.is_data_only,
        is_hashed_by_identity=by_identity,
        descriptors=descriptors,
        dict_position=len(descriptors) - 1 if has_dict else None,
        collection=collection,
        read_items=None if cls in _BUILT_IN else _item_reader(layout, collection),
    )


def refill(value: Any, cls: type, parts: list[Any]) -> None:
    """Give a value its earlier class and parts. This runs no method of the class."""
    if issubclass(cls, collections.deque):
        length_max, *parts = parts
        if length_max != _LENGTH_MAX.__get__(value):
            collections.deque.__init__(value, (), length_max)
    layouts.refill(value, cls, parts)


def _writing_of(cls: type, layout: layouts.Layout) -> Writing:
    if cls in _BUILT_IN:
        return Writing.BUILT_IN
    if cls is collections.Counter:
        return Writing.COUNTER
    return Writing.REDUCED if layout.plain or cls in _REDUCED else Writing.PICKLED


def _descriptors(cls: type, layout: layouts.Layout) -> list[object] | None:
    """Return what reads the attributes of a layout, or `None` if the class hides one of them."""
    found: list[object] = [_LENGTH_MAX] if issubclass(cls, collections.deque) else []
    for name, _ in layout.attributes:
        slot = slots_of(cls).get(name)
        if name == "default_factory" and issubclass(cls, collections.defaultdict):
            found.append(_FACTORY)
        elif slot is not None:
            found.append(getattr(slot, "slot", slot))
        elif cls in {datetime.datetime, datetime.time}:
            found.append(vars(cls)[name])
        else:
            found.append(next(vars(it)[name] for it in cls.__mro__ if name in vars(it)))
            if not inspect.isgetsetdescriptor(found[-1]):
                return None
    return found


def _collection_of(cls: type) -> type | None:
    if issubclass(cls, enum.Enum):
        return None
    if issubclass(cls, collections.deque):
        return list
    return next((it for it in _BUILT_IN if issubclass(cls, it)), None)


def _item_reader(
    layout: layouts.Layout, collection: type | None
) -> Callable[[Any], Iterable[Any]] | None:
    return tuple.__iter__ if collection is tuple else layout.read_items


_lengths: dict[int | None, int | None] = {}


def _length_max(value: collections.deque[Any]) -> int | None:
    """Return the `maxlen` of a deque, always as the same object, since a scan compares identity."""
    length: int | None = vars(collections.deque)["maxlen"].__get__(value)
    return _lengths.setdefault(length, length)


def _factory(value: collections.defaultdict[Any, Any]) -> object:
    """Return the `default_factory` of a dict. Any value can be assigned, but not be loaded."""
    factory = vars(collections.defaultdict)["default_factory"].__get__(value)
    if factory is not None and not callable(factory):
        raise TypeError("the default_factory of a defaultdict must be callable or None")
    return factory


_LENGTH_MAX, _FACTORY = property(_length_max), property(_factory)
