"""Runs searches in an index inside the worker, both for hosted methods and for clients."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, TypeVar

from concoord._base import rules
from concoord._base.argument_types import check_type
from concoord._base.index import AN_INDEX, Index
from concoord._base.interface import READ_ONLY
from concoord._base.search import (
    COUNTED_MAX,
    PAGE_ROWS_MAX,
    AnyOf,
    Row,
    Search,
    only_name,
    with_search_options,
)
from concoord._host.runtime import version4_signatures
from concoord._host.runtime.functions import get, running_for
from concoord._host.runtime.search_plans import Plan, check_keys, entries_of, plan_of
from concoord._host.runtime.zoned_keys import AWARE, values_as_stored
from concoord.exception import TooLargeError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from typing_extensions import Unpack

    from concoord._base.index import IndexOf
    from concoord._base.search import CountOptions, DistinctOptions, FindOptions

T = TypeVar("T")

_URL_SAFE = bytes.maketrans(b"+/", b"-_")


def any_of(values: Iterable[object], /) -> AnyOf:
    """Match any one of these values in a search.

    The rows for all values are merged, in the order of the following attributes of the index.

    >>> feed = db.find(Article.by_author, concoord.any_of(followed), reverse=True, limit=20)
    """
    rules.check_list_searches("concoord.any_of")
    if isinstance(values, str | bytes) or not isinstance(values, Iterable):
        raise TypeError(f"any_of takes a list or a set of values, not {values!r:.80}")
    return AnyOf(list(values))


@with_search_options
def find(index: Index, /, *values: object, **options: Unpack[FindOptions]) -> list[Row]:
    """Search an index in an atomic or read-only method, as `Session.find` does for a client.

    It returns at most 1,000 rows, and raises `TooLargeError` if the result would be longer.
    Indexes are updated when a method ends, so an object whose method is still running is found
    under its earlier key.
    """
    search = _search_of("find", index, values, options)
    return [Row(*it) for it in _whole_page(index, search, "rows at a time: use limit= and after=")]


def one(index: IndexOf[T], /, *values: object) -> T | None:
    """Return the object with these values in an index, or `None`, as `Session.one` does."""
    name = only_name(index, find(index, *values, limit=2))
    return None if name is None else get(index.owner, name)


@with_search_options
def count(index: Index, /, *values: object, **options: Unpack[CountOptions]) -> int:
    """Return how many objects `find` would find. Raise `TooLargeError` above 100,000."""
    search = _search_of("count", index, values, options)
    number, cursor = read_page(index, search)
    if cursor and number < COUNTED_MAX:
        raise TooLargeError("this count visits too many keys for a method: let a client make it")
    if cursor:
        message = f"a method counts at most {COUNTED_MAX:,} objects: keep a total in an object"
        raise TooLargeError(message)
    return int(number)


@with_search_options
def distinct(index: Index, /, *values: object, **options: Unpack[DistinctOptions]) -> list[Any]:
    """Return the distinct values of the first attribute for which `values` has no value.

    This is `Session.distinct` for a method. It returns at most 1,000 values.
    """
    search = _search_of("distinct", index, values, options)
    return _whole_page(index, search, "values at a time: use limit= and start=")


def _search_of(
    function: str, index: Index, values: tuple[object, ...], options: Mapping[str, Any]
) -> Search:
    """Create the `Search` for a method. Refuse the options that the cluster version lacks."""
    if not rules.current.has_field_searches:
        getattr(version4_signatures, function)(**options)
    if function == "distinct":
        rules.check_list_searches("concoord.distinct")
    check_type("index", index, Index, AN_INDEX)
    if not rules.current.has_list_searches and _needs_version_4(options):
        raise TypeError("where, prefix, offset and args need cluster version 4")
    return Search.of(function, index, values, options)


def _needs_version_4(options: Mapping[str, Any]) -> bool:
    defaults = Search._field_defaults
    changed = (it for it in options if it in ("prefix", "offset", "args"))
    return bool(options.get("where")) or any(options[it] != defaults[it] for it in changed)


def _whole_page(index: Index, search: Search, advice: str) -> list[Any]:
    page, cursor = read_page(index, search)
    if cursor and len(page) != search.limit:
        raise TooLargeError(f"a method finds at most {PAGE_ROWS_MAX:,} {advice}")
    return list(page)


def read_page(
    index: Index, search: Search, *, is_for_client: bool = False
) -> tuple[Any, str | None]:
    """Run a search, and return one page of results and a cursor.

    The page is a list of the fields of rows, a count, or a list of distinct values, as the search
    asks. The cursor is `None` if no further results follow.
    """
    entries = entries_of(index)
    plan = plan_of(index, search, entries)
    if search.after is not None:
        plan = plan._replace(after=_key_of(index, search, plan))
    size_max = COUNTED_MAX if search.counts else PAGE_ROWS_MAX
    size = size_max if search.limit is None else min(search.limit, size_max)
    if search.counts:
        number, last = entries.count(plan, size)
        check_keys(index, search, entries, is_empty=number == 0)
        return number, None if last is None else _cursor(index, last)
    found = entries.find(plan, search.offset, size + 1)
    check_keys(index, search, entries, is_empty=not found)
    page = found[:size]
    cursor = _cursor(index, page[-1]) if page and len(found) > size else None
    entries.read_ahead(page)
    pairs = [entries.peek(it) for it in page]
    names = [name for name, _ in pairs]
    keys = [
        values_as_stored(index, values, it) if AWARE in it else values
        for (_, values), it in zip(pairs, page, strict=True)
    ]
    if search.is_distinct:
        return [it[plan.given_count] for it in keys], cursor
    results = _call(index.owner, names, search, is_for_client)
    return list(zip(names, keys, results, _cursors(index, page), strict=True)), cursor


def _call(cls: type, names: list[str], search: Search, is_for_client: bool) -> list[Any]:
    method = search.call
    args = tuple(search.args)
    if method is None:
        return [None] * len(names)
    if not hasattr(getattr(cls, method, None), READ_ONLY):
        raise TypeError(f"{cls.__name__} has no read-only method {method!r:.200}")
    running = running_for("concoord.find")
    running.read_ahead(cls, names)
    if is_for_client:
        return [running.call_for_row(cls, name, method, args) for name in names]
    return [running.call(cls, name, method, args, {}) for name in names]


def _cursor(index: Index, key: bytes) -> str:
    return _cursors(index, [key])[0]


def _cursors(index: Index, keys: list[bytes]) -> list[str]:
    # A cursor is a sort key with a checksum, in Base64. The checksum detects a truncated cursor, a
    # cursor of another index, and an object name that was passed by mistake.
    of_index = binascii.crc_hqx(index.name.encode(), 1)
    checked = [it + binascii.crc_hqx(it, of_index).to_bytes(2, "big") for it in keys]
    return [binascii.b2a_base64(it).translate(_URL_SAFE, b"=\n").decode() for it in checked]


def _key_of(index: Index, search: Search, plan: Plan) -> bytes:
    cursor = search.after or ""
    try:
        key = base64.urlsafe_b64decode(cursor + "==")[:-2]
    except ValueError:
        key = b""
    # A cursor must begin with the values of the search. Skip that check with `any_of`, whose values
    # the client may change from one page to the next.
    has_any_of = any(type(it) is list for it in search.values)
    has_values = has_any_of or key.startswith(tuple(it.prefix for it in plan.ranges))
    if _cursor(index, key) != cursor or not has_values:
        raise ValueError(f"{cursor!r:.80} is no cursor of this search")
    return key
