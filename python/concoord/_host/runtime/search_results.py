"""Runs one request of a search inside the worker, for a client or for a hosted method."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules
from concoord._base.index import Index
from concoord._base.interface import READ_ONLY
from concoord._base.search import COUNTED_MAX, PAGE_ROWS_MAX, Search, ValueCount
from concoord._concoord import index_key
from concoord._host.runtime import class_searches, parent_spellings, searched_kinds, stored_fields
from concoord._host.runtime.cursors import cursor_at, cursors_at, key_in
from concoord._host.runtime.functions import running_for
from concoord._host.runtime.search_plans import Plan, entries_of, plan_of
from concoord._host.runtime.zoned_keys import AWARE, values_as_stored
from concoord.exception import RefusedError

if TYPE_CHECKING:
    from concoord._concoord import RecordRange

Page = tuple[Any, str | None]
"""The results of one request, and the cursor if further results follow."""


class _Found(NamedTuple):
    """The objects of one page. Each list has one item for each row."""

    names: list[str]
    keys: list[tuple[Any, ...]]
    sort_keys: list[bytes]
    has_more: bool


def read_page(searched: Index | type, search: Search, *, is_for_client: bool = False) -> Page:
    """Run a search in an index or a class, and return one page of results and a cursor.

    The page is a list of the fields of rows, a count, or a list of distinct values, as the search
    asks. The cursor is `None` if no further results follow.
    """
    _check_version(search)
    if isinstance(searched, Index):
        return _read_index(searched, search, is_for_client)
    objects = running_for("concoord.find").class_objects(searched)
    after = None if search.after is None else key_in("", search.after)
    size = _size(search)
    if search.counts:
        number, last = class_searches.count(objects, search, after, size)
        return number, cursor_at("", None if last is None else last.encode())
    names = class_searches.names(objects, search, after, size + 1)
    has_more = len(names) > size
    del names[size:]
    found = _Found(names, list(zip(names)), list(map(str.encode, names)), has_more)
    return _rows(searched, search, found, is_for_client)


def reply_to_client(searched: Index | type, search: Search) -> tuple[Any, ...]:
    """Return a `Page`, with a third part if the search has several pages and one row per item.

    The third part identifies the item of `each` in each row. With it, a client can tell another
    item of an object from a row that it has seen on an earlier page, under another key.
    """
    rows, cursor = page = read_page(searched, search, is_for_client=True)
    position = searched.each_position if isinstance(searched, Index) else None
    if position is None or position < len(search.values) or search.counts or search.is_distinct:
        return page
    if not (cursor or search.after) or not rules.current.has_complete_searches:
        return page
    return rows, cursor, [index_key((row[1][position],)).hex() for row in rows]


def check_fields(cls: type, page: tuple[Any, ...]) -> None:
    """Raise an error that names the first field in a page of rows which can't be sent."""
    rows = {name: fields for name, *_, fields in page[0]}
    stored_fields.check_sendable(running_for("concoord.find").class_objects(cls), rows)


def _check_version(search: Search) -> None:
    # Logs of older versions have calls that got these refusals.
    is_new = not search.index_name or search.fields is not None or search.with_counts
    if is_new and not rules.current.has_field_searches:
        raise RefusedError(
            "fields, counts and the search of a class need cluster version 5: see `concoord status`"
        )


def _size(search: Search) -> int:
    size_max = COUNTED_MAX if search.counts else PAGE_ROWS_MAX
    return size_max if search.limit is None else min(search.limit, size_max)


def _read_index(index: Index, search: Search, is_for_client: bool) -> Page:
    entries = entries_of(index)
    plan = plan_of(index, search, entries)
    if search.after is not None:
        plan = plan._replace(after=_continuation(index, search, search.after, plan))
    size = _size(search)
    if search.counts and search.with_counts:
        return _rest_of_count(entries, plan)
    if search.counts:
        number, last = entries.count(plan, size)
        searched_kinds.check(index, search, entries, is_empty=number == 0)
        return number, cursor_at(index.name, last)
    sort_keys = entries.find(plan, search.offset, size + 1)
    searched_kinds.check(index, search, entries, is_empty=not sort_keys)
    found = _load_entries(index, entries, sort_keys[:size], has_more=len(sort_keys) > size)
    if not search.is_distinct:
        return _rows(index.owner, search, found, is_for_client)
    values = [it[plan.given_count] for it in found.keys]
    if search.with_counts and values:
        values = _with_counts(values, entries, plan, found.sort_keys)
    return values, _cursor_after(search, found, len(values))


def _continuation(index: Index, search: Search, cursor: str, plan: Plan) -> bytes:
    """Return the sort key after which a search in an index continues."""
    # A cursor must begin with the values of the search. Skip that check with `any_of`, whose values
    # the client may change from one page to the next.
    if any(type(it) is list for it in search.values):
        return key_in(plan.index_name, cursor)
    prefixes = [it.prefix for it in plan.ranges]
    if index.references is not None and search.values and rules.current.refuses_mixed_keys:
        # The cursor may have a spelling of the parent that no child uses any more.
        further = index_key(tuple(search.values[1:]))
        prefixes += (it + further for it in parent_spellings.sort_keys(search.values[0]))
    return key_in(plan.index_name, cursor, tuple(prefixes))


def _load_entries(
    index: Index, entries: RecordRange, sort_keys: list[bytes], *, has_more: bool
) -> _Found:
    entries.read_ahead(sort_keys)
    pairs = [entries.peek(it) for it in sort_keys]
    keys = [
        values_as_stored(index, values, it) if AWARE in it else values
        for (_, values), it in zip(pairs, sort_keys, strict=True)
    ]
    return _Found([name for name, _ in pairs], keys, sort_keys, has_more)


def _with_counts(
    values: list[Any], entries: RecordRange, plan: Plan, sort_keys: list[bytes]
) -> list[tuple[Any, ...]]:
    """Return the fields of a `ValueCount` for as many of the values as one request may count."""
    of_rows = plan._replace(is_distinct=False, after=None)
    counts, last = entries.tally(of_rows, sort_keys[0], sort_keys[-1], COUNTED_MAX + 1)
    rest = cursor_at(plan.index_name, last)
    return [tuple(ValueCount(*it, rest)) for it in zip(values, counts, strict=False)]


def _rest_of_count(entries: RecordRange, plan: Plan) -> Page:
    if plan.after is None:
        raise ValueError("the rest of a count needs its cursor")
    (number,), last = entries.tally(plan, plan.after, plan.after, COUNTED_MAX)
    return number, cursor_at(plan.index_name, last)


def _rows(cls: type, search: Search, found: _Found, is_for_client: bool) -> Page:
    """Add what `call=` and `fields=` ask for to the found objects. The page may get shorter."""
    names = found.names
    further = []
    if search.fields is not None:
        read = stored_fields.for_client if is_for_client else stored_fields.for_method
        fields = read(running_for("concoord.find").class_objects(cls), cls, names, search)
        names = names[: len(fields)]
        further.append(fields)
    results = _call(cls, names, search, is_for_client)
    cursors = cursors_at(search.index_name, found.sort_keys)
    rows = list(zip(names, found.keys, results, cursors, *further, strict=False))
    return rows, _cursor_after(search, found, len(rows))


def _cursor_after(search: Search, found: _Found, count: int) -> str | None:
    """Return the cursor of a page that has only the first `count` found objects."""
    has_more = found.has_more or count < len(found.names)
    return cursor_at(search.index_name, found.sort_keys[count - 1]) if has_more and count else None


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
