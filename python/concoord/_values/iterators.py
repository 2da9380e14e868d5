"""Reads the items of iterators and views, within the size of a call."""

from __future__ import annotations

import collections.abc
import functools
import io
import types
import weakref
from typing import Any

from concoord._concoord import encode_within
from concoord._values.lazy_dicts import LAZY_DICTS
from concoord.exception import ResultTooLargeError, TooLargeError

BYTES_MAX = 4 << 20
"""The limit of a result, and of the arguments of a call."""

OTHER_BYTES = 64
"""What an item without an encoding counts. Other objects can get such items."""

MAPPING_VIEWS = (types.MappingProxyType,)
BUILT_IN_VIEWS: tuple[type[Any], ...] = (type({}.keys()), type({}.values()), type({}.items()))
VIEWS: tuple[type[Any], ...] = (*BUILT_IN_VIEWS, collections.abc.MappingView)


class Items(list[Any]):
    """The items of an iterator: a list, from which `next` takes the first one."""

    __slots__ = ()

    def __next__(self) -> Any:
        """Remove the first item, and return it."""
        if not self:
            raise StopIteration
        return self.pop(0)


class Substitute:
    """Takes the place of a result until that is encoded or copied."""

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        """Stand for this value."""
        self.value = value

    def __reduce__(self) -> tuple[Any, ...]:
        """Make a copy the value itself."""
        return _same, (self.value,)


def substitute(original: Any, value: Any) -> Substitute:
    """Return a `Substitute` whose class has the name of the original, for the error of 2.2."""
    return _substitute_class(str(type(original).__module__), type(original).__qualname__)(value)


def is_iterator(value: Any) -> bool:
    """Return whether a value travels as the items that `next` returns. A file does not."""
    return hasattr(type(value), "__next__") and not issubclass(type(value), (io.IOBase, Items))


def is_view(value: Any, owner: Any = None) -> bool:
    """Return whether a value only shows the items of something else.

    Python has no protocol for that. A copy of a container must not count, since it is more than
    its items. So a view says so in its name, or is an iterable that refers to its `owner`.
    """
    cls = type(value)
    if issubclass(cls, VIEWS + MAPPING_VIEWS):
        return True
    if not hasattr(cls, "__iter__"):
        return False
    if cls.__name__.endswith("View") and cls is not type(owner):
        return True
    has_dict = cls.__dictoffset__ and not issubclass(cls, LAZY_DICTS)
    parts = list(vars(value).values()) if has_dict and owner is not None else []
    if issubclass(cls, collections.abc.Mapping):
        return any(owner is (it() if type(it) is weakref.ref else it) for it in parts)
    # A node of a tree refers to its parent.
    return cls is not type(owner) and any(it is owner for it in parts)


def contents(view: Any) -> Any:
    """Return the items of a view as a list, or as a dict if it is a mapping."""
    if not issubclass(type(view), collections.abc.Mapping):
        return drained(view, ResultTooLargeError)
    pairs = ((key, view[key]) for key in view)
    nested = ((key, contents(it) if is_view(it) else it) for key, it in pairs)
    return dict(drained(nested, ResultTooLargeError))


def drained(items: Any, error: type[Exception]) -> list[Any]:
    """Return the items of an iterable. Raise `error` as soon as they exceed the limit."""
    found = []
    room = BYTES_MAX
    for item in items:
        # An endless iterator of small items must reach the limit quickly.
        if item is None or type(item) is bool:
            room -= 1
        elif type(item) is int:
            room -= 1 + item.bit_length() // 8
        elif type(item) is str:
            room -= 1 + len(item)
        else:
            room -= _size(item, room)
        if room < 0:
            raise error("the items of an iterator may take at most 4 MiB: send them in parts")
        found.append(item)
    return found


def as_argument(value: Any) -> Any:
    """Return a list for an iterator, and any other value as it is."""
    return drained(value, TooLargeError) if is_iterator(value) else value


def _size(item: Any, room: int) -> int:
    try:
        encoded = encode_within(item, room)
    except (TypeError, ValueError):
        return OTHER_BYTES
    return room + 1 if encoded is None else len(encoded)


def _same(value: Any) -> Any:
    return value


@functools.lru_cache
def _substitute_class(module: str, name: str) -> type[Substitute]:
    return type(name, (Substitute,), {"__slots__": (), "__module__": module, "__qualname__": name})
