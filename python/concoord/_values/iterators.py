"""Reads iterators and views into lists or dicts, so that their items can be sent.

A *view* shows the items of another container, as `dict.keys()` does. An iterator may be endless, so
the reading stops with an error at the size limit of a call.
"""

from __future__ import annotations

import collections.abc
import functools
import io
import pickle
import types
import weakref
from typing import Any

from concoord._base import rules
from concoord._concoord import encode_within
from concoord._values.iterator_items import Items as Items
from concoord._values.lazy_dicts import LAZY_DICTS
from concoord.exception import ResultTooLargeError, TooLargeError

BYTES_MAX = 4 << 20
"""The size limit for a result, and for the arguments of a call."""

OTHER_BYTES = 64
"""The size that is assumed for an item that can't be encoded.

Such an item is no error here, since calls between hosted objects copy their values with pickle.
"""

PICKLED_BYTES_MAX = 64 << 20
"""The size limit for the pickles of all items of an iterator that can't be encoded."""

MAPPING_VIEWS = (types.MappingProxyType,)
BUILT_IN_VIEWS: tuple[type[Any], ...] = (type({}.keys()), type({}.values()), type({}.items()))
VIEWS: tuple[type[Any], ...] = (*BUILT_IN_VIEWS, collections.abc.MappingView)


class Substitute:
    """Wraps what is sent in place of a method's result, such as the items of an iterator.

    The caller never sees the wrapper: encoding or copying it gives the wrapped value.
    """

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        """Wrap the value that the caller is to get."""
        self.value = value

    def __reduce__(self) -> tuple[Any, ...]:
        """Make pickle load the wrapped value without its wrapper."""
        return _same, (self.value,)


def substitute(original: Any, value: Any) -> Substitute:
    """Wrap `value`, which is sent in place of the result `original`.

    The wrapper's class has the name of the original's class. A token without `--attributes` may not
    get such a result, and the error names that class.
    """
    return _substitute_class(str(type(original).__module__), type(original).__qualname__)(value)


def is_iterator(value: Any) -> bool:
    """Return whether a value is an iterator whose items are sent in its place.

    A file is not, and neither is a result of `concoord.get`, which is passed on as it is.
    """
    cls = type(value)
    if not hasattr(cls, "__next__") or issubclass(cls, (io.IOBase, Items)):
        return False
    return not hasattr(cls, "_concoord_pickled_as")


def is_view(value: Any, owner: Any = None) -> bool:
    """Return whether a value only shows the items of something else.

    Python has no protocol for views. Not every iterable may count as one: the copy of a graph, for
    example, is more than its nodes. So besides the standard views, an iterable counts only if the
    name of its class ends in `View`, or if it refers to `owner`, the object that has returned it.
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
    # An instance of the owner's own class is no view: it may be a node that refers to its parent.
    return cls is not type(owner) and any(it is owner for it in parts)


def contents(view: Any) -> Any:
    """Return the items of a view as a list, or as a dict if it is a mapping."""
    if not issubclass(type(view), collections.abc.Mapping):
        return drained(view, ResultTooLargeError)
    pairs = ((key, view[key]) for key in view)
    nested = ((key, contents(it) if is_view(it) else it) for key, it in pairs)
    return dict(drained(nested, ResultTooLargeError))


def drained(items: Any, error: type[Exception]) -> list[Any]:
    """Return the items of an iterable. Raise `error` as soon as they exceed `BYTES_MAX`."""
    found = []
    room = BYTES_MAX
    pickled = _ByteCounter()
    # One pickler takes all items, so that a part which they share counts once.
    pickler = pickle.Pickler(pickled, protocol=5)
    for item in items:
        # Small items are estimated, not encoded, so an endless iterator reaches the limit quickly.
        if item is None or type(item) is bool:
            room -= 1
        elif type(item) is int:
            room -= 1 + item.bit_length() // 8
        elif type(item) is str:
            room -= 1 + len(item)
        elif (size := _encoded_size(item, room)) is not None:
            room -= size
        else:
            room -= OTHER_BYTES
            if rules.current.limits_unsendable_items:
                _try_to_pickle(item, pickler)
            if pickled.total > PICKLED_BYTES_MAX:
                raise error("the instances in an iterator may take at most 64 MiB: use parts")
        if room < 0:
            raise error("the items of an iterator may take at most 4 MiB: send them in parts")
        found.append(item)
    return found


def as_argument(value: Any) -> Any:
    """Return a list for an iterator, and any other value as it is."""
    return drained(value, TooLargeError) if is_iterator(value) else value


class _ByteCounter:
    """A file that only counts the bytes that are written to it."""

    total = 0

    def write(self, data: Any) -> None:
        self.total += memoryview(data).nbytes


def _try_to_pickle(item: Any, pickler: pickle.Pickler) -> None:
    try:
        pickler.dump(item)
    except MemoryError:
        raise
    except Exception:  # noqa: S110 - the code that copies or sends the items reports the error
        pass


def _encoded_size(item: Any, room: int) -> int | None:
    """Return the size of an item, or more than `room`. Return `None` if it can't be encoded."""
    try:
        encoded = encode_within(item, room)
    except (TypeError, ValueError):
        return None
    return room + 1 if encoded is None else len(encoded)


def _same(value: Any) -> Any:
    return value


@functools.lru_cache
def _substitute_class(module: str, name: str) -> type[Substitute]:
    return type(name, (Substitute,), {"__slots__": (), "__module__": module, "__qualname__": name})
