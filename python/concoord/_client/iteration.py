"""Iterates over the proxies of `proxy_for`, `connect` and `concoord object`.

These have `__getitem__`, so Python would ask for the items 0, 1, 2 and so on. That needs neither
release 2.3 nor the right to attributes, and so stays where the class's own iteration is refused.
"""

from __future__ import annotations

import collections.abc
import itertools
from typing import TYPE_CHECKING, Any

from concoord._base.block import refuse_in_block
from concoord._base.facets import MISSING, Facet, Reach, declared, reach_of
from concoord._base.program_warnings import show
from concoord.exception import AccessDeniedError, NoSuchMethodError, ResultTooLargeError

if TYPE_CHECKING:
    from collections.abc import Iterator

EQUAL_ITEMS_MAX = 1000
"""So many equal items in a row, beyond any length, show that `__getitem__` has a default."""


def iterate(proxy: Any) -> Iterator[Any]:
    """Stand for `__iter__`."""
    refuse_in_block("a loop over a proxy")
    cls = proxy._concoord_class  # noqa: SLF001 - of this package
    if cls is not None and declared(cls, "__iter__") is None:
        raise TypeError(f"{cls.__name__!r} object is not iterable")
    if cls is not None and issubclass(cls, collections.abc.Sequence):
        return _by_index(proxy)
    try:
        return iter(_own_items(proxy, cls))
    except (AccessDeniedError, NoSuchMethodError, ResultTooLargeError) as error:
        if cls is not None and issubclass(cls, collections.abc.Mapping):
            if isinstance(error, NoSuchMethodError):
                message = f"a loop over {cls.__name__} needs release 2.3 on all replicas"
                raise NoSuchMethodError(message) from None
            raise
    if cls is None or declared(cls, "__iter__") is not MISSING:
        show([f"the loop uses the indexes of {type(proxy).__name__}, and not its own order"])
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
