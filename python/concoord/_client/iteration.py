"""Implements `for` loops over the proxies of `proxy_for`, `connect` and `concoord object`.

A loop first asks the replicas to run the object's own `__iter__`. That needs a token that may read
attributes. If the replicas refuse, the loop falls back on `proxy[0]`, `proxy[1]` and so on, as
Python does for any class that has only `__getitem__`.
"""

from __future__ import annotations

import collections.abc
import itertools
from typing import TYPE_CHECKING, Any

from concoord._base.block import refuse_in_transaction
from concoord._base.facets import MISSING, Facet, Reach, declared, reach_of
from concoord._base.program_warnings import show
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
    if cls is not None and declared(cls, "__iter__") is None:
        raise TypeError(f"{cls.__name__!r} object is not iterable")
    if cls is not None and issubclass(cls, collections.abc.Sequence):
        return _by_index(proxy)
    try:
        return map(frozen, _own_items(proxy, cls))
    except (AccessDeniedError, NoSuchMethodError, ResultTooLargeError):
        if cls is not None and issubclass(cls, collections.abc.Mapping):
            raise
    if cls is None or declared(cls, "__iter__") is not MISSING:
        warning = (
            f"this loop reads the items at the indexes of {type(proxy).__name__} (0, 1, 2, ...), "
            "because the cluster did not run its __iter__ or the result was too large. The order "
            "may differ. If the class has an __iter__, that method needs a token with "
            "--attributes"
        )
        show([warning])
    return _by_index(proxy)


def _own_items(proxy: Any, cls: type | None) -> list[Any]:
    def read(reach: Reach) -> list[Any]:
        return list(proxy._call(Facet(reach, "__iter__", is_called=True).method))  # noqa: SLF001

    if cls is not None:
        return read(reach_of(cls, "__iter__"))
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
