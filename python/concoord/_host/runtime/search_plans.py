"""Turns a search into a plan: the ranges of the index to read, and the filters to apply.

An index is ordered by *sort keys*, byte strings that encode the values of its attributes. The
driver's `objects/index_search.rs` executes the plan.
"""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base.index import Index, indexes_of
from concoord._base.search import Search, are_single, check_none
from concoord._concoord import index_key, sort_key
from concoord._host.old_versions import version5_indexes
from concoord._host.runtime import key_texts, parent_spellings
from concoord._host.runtime.functions import running_for
from concoord._host.runtime.key_texts import Range
from concoord._host.runtime.sorted_dict import AFTER_NONE, END
from concoord._host.runtime.zoned_keys import joined

if TYPE_CHECKING:
    from concoord._concoord import RecordRange


class Filter(NamedTuple):
    """One condition of `where=`: the object must have an entry with one of these prefixes."""

    index_name: str
    prefixes: list[bytes]
    positions: list[int] | None
    """For each attribute that the condition leaves open, its position in the searched index.

    With these positions, the driver can build the whole key and look it up. This is `None` if the
    searched index lacks one of those attributes.
    """


class Plan(NamedTuple):
    """Everything that the driver needs to select and order the rows of a search."""

    index_name: str
    ranges: list[Range]
    filters: list[Filter]
    given_count: int
    """How many attribute values the search gives. The prefix of each range encodes them."""
    may_repeat: bool
    """Whether an object may appear in several ranges, so that duplicates must be dropped."""
    is_reverse: bool
    is_distinct: bool
    after: bytes | None
    """The sort key from the cursor in `after=`. The page begins after this key."""


def entries_of(index: Index) -> RecordRange:
    """Return the entries of an index. Raise an error if the running method may not search."""
    return running_for("concoord.find").index_entries(index.owner, index.name)


def index_named(cls: type, name: str) -> Index:
    """Return the index of a class with this name, or raise `LookupError`."""
    indexes = _indexes_of(cls)
    if name not in indexes:
        known = ", ".join(indexes) or "none"
        raise LookupError(f"{cls.__name__} has no index {name!r:.200}; it has {known}")
    return indexes[name]


_indexes_of = functools.lru_cache(maxsize=256)(indexes_of)


def plan_of(index: Index, search: Search, entries: RecordRange) -> Plan:
    """Return the plan for a search. It starts at the first row, and ignores any cursor."""
    given_count = len(search.values)
    search = _completed(index, search, entries)
    if has_only_values(search) and given_count <= len(index.attributes):
        ranges = [Range(joined(search.values), b"", END)]
        filters = []
    else:
        ranges = _ranges(index, search, entries)
        filters = [_filter(index, it, search.has_texts) for it in conditions_of(search)]
    has_given_each = index.each_position is not None and index.each_position < given_count
    return Plan(
        index.name,
        ranges if not filters or all(it.prefixes for it in filters) else [],
        filters,
        given_count,
        may_repeat=has_given_each and len(ranges) > 1,
        is_reverse=search.reverse,
        is_distinct=search.is_distinct,
        after=None,
    )


def _completed(index: Index, search: Search, entries: RecordRange) -> Search:
    """Return a search that misses no row for which `search` asks, or raise an error."""
    if index.keep_none is False:
        version5_indexes.check_complete(index, search)
    if index.references is None:
        return search
    return parent_spellings.with_stored(search, entries)


def has_only_values(search: Search) -> bool:
    """Return whether a search selects all rows with one value for each of the first attributes."""
    has_no_bounds = search.start is None and search.stop is None and search.prefix is None
    is_special = search.where or search.has_texts or search.is_distinct
    return has_no_bounds and not is_special and are_single(search.values)


def conditions_of(search: Search) -> list[Search]:
    """Return each condition of `where=` as a search in its own index."""
    return [Search(name, tuple(values)) for name, values in search.where]


def _ranges(index: Index, search: Search, entries: RecordRange) -> list[Range]:
    bounds = search.start, search.stop, search.prefix
    has_bound = any(it is not None for it in bounds)
    if len(search.values) + (has_bound or search.is_distinct) > len(index.attributes):
        rest = "leave one for distinct" if search.is_distinct else "start or stop for the next one"
        raise TypeError(
            f"{index} has only the attributes {', '.join(index.attributes)}: give values for the "
            f"first ones, and {rest}"
        )
    check_none(index, search.values)
    if search.has_texts:
        ranges = key_texts.ranges(index, search, entries)
    else:
        start = b"" if search.start is None else sort_key(search.start)
        stop = END if search.stop is None else sort_key(search.stop)
        ranges = [Range(it, start, stop) for it in _prefixes(search.values)]
    if search.stop is not None:
        # Exclude `None`, which sorts before all values. Otherwise a search for "deleted before this
        # date" would also find all objects that were never deleted.
        ranges = [it._replace(start=max(it.start, AFTER_NONE)) for it in ranges]
    if search.prefix is None:
        return ranges
    # Drop the byte that terminates the encoded string, so that longer strings match, too.
    begun = sort_key(search.prefix)[:-1]
    return [Range(it.prefix, max(it.start, begun), min(it.stop, begun + END)) for it in ranges]


def _prefixes(values: tuple[Any, ...]) -> list[bytes]:
    prefixes = [b""]
    for value in values:
        keys = set(map(index_key, zip(value if type(value) is list else [value])))
        prefixes = [prefix + key for prefix in prefixes for key in keys]
    return sorted(prefixes)


def _filter(searched: Index, condition: Search, has_texts: bool) -> Filter:
    index = index_named(searched.owner, condition.index_name)
    entries = entries_of(index)
    condition = _completed(index, condition._replace(has_texts=has_texts), entries)
    ranges = _ranges(index, condition, entries)
    known = _whole_attributes(searched)
    further = _whole_attributes(index)[len(condition.values) :]
    can_look_up = all(it and it in known for it in further)
    positions = [known.index(it) for it in further] if can_look_up else None
    return Filter(index.name, [it.prefix for it in ranges], positions)


def _whole_attributes(index: Index) -> list[str | None]:
    """Return the attribute names of an index, with `None` in place of an `each` attribute.

    An entry contains only one item of an `each` attribute, and not the attribute's whole value.
    """
    return [None if at == index.each_position else it for at, it in enumerate(index.attributes)]
