"""Searches an index: for a method, and for a client."""

from __future__ import annotations

import base64
import binascii
from typing import TYPE_CHECKING, Any, TypeVar

from concoord._argument_types import check_type
from concoord._concoord import sort_key
from concoord._host.runtime import key_kinds, key_texts
from concoord._host.runtime.functions import get, running_for
from concoord._host.runtime.key_texts import Range
from concoord._host.runtime.sorted_dict import END, after, check_bound
from concoord._host.runtime.zoned_keys import AWARE, Keys, values_as_stored
from concoord._index import (
    AN_INDEX,
    COUNTED_MAX,
    PAGE_ROWS_MAX,
    Index,
    Row,
    Search,
    indexes_of,
    only_name,
)
from concoord._interface import READ_ONLY
from concoord.exception import TooLargeError

if TYPE_CHECKING:
    from concoord._concoord import RecordRange
    from concoord._index import IndexOf

T = TypeVar("T")


def find(
    index: Index,
    /,
    *values: object,
    start: object = None,
    stop: object = None,
    reverse: bool = False,
    limit: int | None = None,
    after: str | None = None,
    call: str | None = None,
) -> list[Row]:
    """Search an index in an atomic or read-only method, as `Session.find` does for a client.

    It returns at most 1,000 rows, and raises `TooLargeError` if more are wanted. An object whose
    method is running still has the key from before that method.
    """
    check_type("index", index, Index, AN_INDEX)
    rows, cursor = read_page(
        index, Search(index.name, values, start, stop, reverse, limit, after, call)
    )
    if cursor and len(rows) != limit:
        message = f"a method finds at most {PAGE_ROWS_MAX:,} rows at a time: use limit= and after="
        raise TooLargeError(message)
    return [Row(*it) for it in rows]


def one(index: IndexOf[T], /, *values: object) -> T | None:
    """Return the object with these values in an index, or `None`, as `Session.one` does."""
    name = only_name(index, find(index, *values, limit=2))
    return None if name is None else get(index.owner, name)


def count(index: Index, /, *values: object, start: object = None, stop: object = None) -> int:
    """Return how many objects `find` would find. Raise `TooLargeError` above 100,000."""
    check_type("index", index, Index, AN_INDEX)
    number, cursor = read_page(index, Search(index.name, values, start, stop, counts=True))
    if cursor:
        message = f"a method counts at most {COUNTED_MAX:,} objects: keep a total in an object"
        raise TooLargeError(message)
    return int(number)


def index_named(cls: type, name: str) -> Index:
    """Return the index that a client has named."""
    indexes = indexes_of(cls)
    if name not in indexes:
        known = ", ".join(indexes) or "none"
        raise LookupError(f"{cls.__name__} has no index {name!r:.200}; it has {known}")
    return indexes[name]


def read_page(index: Index, search: Search) -> tuple[Any, str | None]:
    """Return the fields of the rows or their number, and the last cursor if more rows follow."""
    search.check()
    entries = running_for("concoord.find").index_entries(index.owner, index.name)
    size_max = COUNTED_MAX if search.counts else PAGE_ROWS_MAX
    size = size_max if search.limit is None else min(search.limit, size_max)
    found = _scan(index, search, entries, size + 1)
    page = found[:size]
    cursor = _cursor(index, page[-1]) if page and len(found) > size else None
    if search.counts:
        return len(page), cursor
    entries.read_ahead(page)
    pairs = [_as_stored(entries.peek(it), it) if AWARE in it else entries.peek(it) for it in page]
    results = _call(index.owner, [name for name, _ in pairs], search.call)
    rows = zip(pairs, results, page, strict=True)
    return [(*pair, result, _cursor(index, key)) for pair, result, key in rows], cursor


def _as_stored(pair: Any, key: bytes) -> Any:
    name, values = pair
    return name, values_as_stored(values, key)


def _scan(index: Index, search: Search, entries: RecordRange, count: int) -> list[bytes]:
    has_bound = search.start is not None or search.stop is not None
    if len(search.values) + has_bound > len(index.attributes):
        message = (
            f"{index} has only the attributes {', '.join(index.attributes)}: give values for the "
            "first ones, and start or stop for the next one"
        )
        raise TypeError(message)
    if search.has_texts:
        return _read(index, search, entries, key_texts.ranges(index, search, entries), count)
    prefix = b"".join(map(sort_key, search.values))
    start = b"" if search.start is None else sort_key(search.start)
    stop = END if search.stop is None else sort_key(search.stop)
    found = _read(index, search, entries, [Range(prefix, start, stop)], count)
    for bound, key in (search.start, start), (search.stop, stop):
        if bound is not None and not (found and found[0].startswith(prefix + key[:1])):
            check_bound(entries, prefix, bound, lambda pair: pair[1][len(search.values)])
    if prefix and not found and (clash := entries.clash(prefix)):
        key_kinds.warn(f"a search in {index}", clash)
    if AWARE in prefix + start + stop:
        keys = Keys(f"the index {index}", entries, lambda pair: pair[1])
        keys.check_lookup(search.values)
        for bound in (it for it in (search.start, search.stop) if it is not None):
            keys.check_bound(search.values, bound)
    return found


def _read(
    index: Index, search: Search, entries: RecordRange, ranges: list[Range], count: int
) -> list[bytes]:
    """Return the first sort keys in ranges that are in order."""
    prefixes = tuple(it.prefix for it in ranges)
    last = None if search.after is None else _key_of(index, search.after, prefixes)
    found: list[bytes] = []
    for prefix, start, stop in reversed(ranges) if search.reverse else ranges:
        span = prefix + start, prefix + stop, search.reverse
        found += entries.scan(*(span if last is None else after(span, last)), count - len(found))
        if len(found) == count:
            break
    return found


def _call(cls: type, names: list[str], method: str | None) -> list[Any]:
    if method is None:
        return [None] * len(names)
    if not hasattr(getattr(cls, method, None), READ_ONLY):
        raise TypeError(f"{cls.__name__} has no read-only method {method!r:.200}")
    running = running_for("concoord.find")
    running.read_ahead(cls, names)
    return [running.call(cls, name, method, (), {}) for name in names]


def _cursor(index: Index, key: bytes) -> str:
    # The checksum reveals a cursor that was cut, one of another index, or a name in its place.
    checked = key + binascii.crc_hqx(index.name.encode() + key, 1).to_bytes(2, "big")
    return base64.urlsafe_b64encode(checked).rstrip(b"=").decode()


def _key_of(index: Index, cursor: str, prefixes: tuple[bytes, ...]) -> bytes:
    try:
        key = base64.urlsafe_b64decode(cursor + "==")[:-2]
    except ValueError:
        key = b""
    if _cursor(index, key) != cursor or not key.startswith(prefixes):
        raise ValueError(f"{cursor!r:.80} is no cursor of this search")
    return key
