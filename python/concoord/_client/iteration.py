"""Implements `for` loops over the proxies of `proxy_for`, `connect` and `concoord object`.

A loop asks the replicas to run the object's own `__iter__`. That needs a token that may read
attributes, and items that fit into one reply. Otherwise the loop raises, unless Python itself would
read `object[0]`, `object[1]` and so on, as it does for a class that has only `__getitem__`.
"""

from __future__ import annotations

import collections.abc
import contextlib
import itertools
from typing import TYPE_CHECKING, Any

from concoord._base.block import refuse_in_transaction
from concoord._base.facets import MISSING, Facet, Reach, declared, reach_of
from concoord._values.frozen import frozen
from concoord.exception import AccessDeniedError, NoSuchMethodError, ResultTooLargeError

if TYPE_CHECKING:
    from collections.abc import Iterator

EQUAL_ITEMS_MAX = 1000
"""A loop by index gives up after this many equal items in a row, unless `len` promises more.

Such a run suggests that `__getitem__` returns a default for every key, so the loop would never end.
"""


def iterate(proxy: Any) -> Iterator[Any]:
    """Return an iterator over the items of a proxy's object. This is the proxy's `__iter__`."""
    refuse_in_transaction("a loop over a proxy")
    cls = proxy._concoord_class  # noqa: SLF001 - private to users, not to this package
    if cls is None:
        return map(frozen, _own_items(proxy, cls, "__iter__"))
    method = declared(cls, "__iter__")
    if method is None:
        raise TypeError(f"{cls.__name__!r} object is not iterable")
    if method is collections.abc.Sequence.__iter__:
        return _by_index(proxy)
    try:
        return map(frozen, _own_items(proxy, cls, "__iter__"))
    except (AccessDeniedError, NoSuchMethodError, ResultTooLargeError):
        if method is not MISSING:
            raise
    return _by_index(proxy)


def iterate_backwards(proxy: Any) -> Iterator[Any]:
    """Return the iterator of `reversed(proxy)`. This is the proxy's `__reversed__`."""
    refuse_in_transaction("a loop over a proxy")
    cls = proxy._concoord_class  # noqa: SLF001 - private to users, not to this package
    if cls is None:
        with contextlib.suppress(NoSuchMethodError):
            return map(frozen, _own_items(proxy, cls, "__reversed__"))
    elif (method := declared(cls, "__reversed__")) is None:
        raise TypeError(f"{cls.__name__!r} object is not reversible")
    elif method not in (MISSING, collections.abc.Sequence.__reversed__):
        return map(frozen, _own_items(proxy, cls, "__reversed__"))
    return (proxy[index] for index in reversed(range(len(proxy))))


def _own_items(proxy: Any, cls: type | None, name: str) -> list[Any]:
    def read(reach: Reach) -> list[Any]:
        return list(proxy._call(Facet(reach, name, is_called=True).method))  # noqa: SLF001

    if cls is not None:
        return read(reach_of(cls, name))
    try:
        return read(Reach.READ)
    except NoSuchMethodError:
        return read(Reach.WRITE)


def _by_index(proxy: Any) -> Iterator[Any]:
    last = MISSING
    equal = 0
    for index in itertools.count():
        try:
            item = proxy[index]
        except (IndexError, StopIteration):
            return
        equal = equal + 1 if repr(item) == last else 0
        last = repr(item)
        if equal == EQUAL_ITEMS_MAX and not (hasattr(proxy, "__len__") and index < len(proxy)):
            name = type(proxy).__name__
            raise TypeError(f"a loop over {name} would never end: give the class an __iter__")
        yield item
