"""Selects the objects of a search that has a class in place of an index.

The key of such a search is the name of the object. Its *sort key*, which a cursor contains, is the
name in UTF-8.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord._base.argument_types import check_type
from concoord._host.runtime import sorted_dict
from concoord._host.runtime.sorted_dict import END
from concoord._values.forwarding import name_text

if TYPE_CHECKING:
    from concoord._base.search import Search
    from concoord._concoord import ClassObjects


def names(objects: ClassObjects, search: Search, after: bytes | None, count: int) -> list[str]:
    """Return the first `count` names that a search finds after the sort key `after`."""
    start, stop = _bounds(search, after)
    if not search.values:
        return objects.names(start, stop, search.reverse, search.offset, count)
    return _given_names(objects, search, start, stop)[search.offset :][:count]


def count(
    objects: ClassObjects, search: Search, after: bytes | None, count_max: int
) -> tuple[int, str | None]:
    """Count the objects of a search, up to `count_max`. If more follow, also return the last name.

    The numbers of a whole class and of given names are always complete.
    """
    start, stop = _bounds(search, after)
    if search.values:
        return len(_given_names(objects, search, start, stop)), None
    if (start, stop) == (b"", END):
        return objects.total(), None
    return objects.count(start, stop, search.reverse, count_max)


def _bounds(search: Search, after: bytes | None) -> tuple[bytes, bytes]:
    """Return the least sort key that the search may find, and a sort key above all of them."""
    prefix = (search.prefix or "").encode()
    start = max(prefix, (search.start or "").encode())
    stop = min(prefix + END, END if search.stop is None else search.stop.encode())
    if after is not None:
        start, stop, _ = sorted_dict.after((start, stop, search.reverse), after)
    return start, stop


def _given_names(objects: ClassObjects, search: Search, start: bytes, stop: bytes) -> list[str]:
    """Return the existing objects among those that the value of a search names, in order."""
    (given,) = search.values
    wanted = [name_text(it) for it in (given if type(given) is list else [given])]
    for name in wanted:
        check_type("the name of an object", name, str, "a str, an int or a UUID")
    keys = sorted({it.encode() for it in wanted}, reverse=search.reverse)
    within = [it.decode() for it in keys if start <= it < stop]
    return [name for name, exists in zip(within, objects.exist(within), strict=True) if exists]
