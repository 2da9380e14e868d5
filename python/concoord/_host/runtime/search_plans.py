"""Turns a search into a plan: the ranges of the index to read, and the filters to apply.

An index is ordered by *sort keys*, byte strings that encode the values of its attributes. The
driver's `objects/index_search.rs` executes the plan.
"""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules
from concoord._base.index import Index, indexes_of
from concoord._base.search import Search, are_single, check_none
from concoord._concoord import index_key, sort_key
from concoord._host.code.index_keys import KeyReader
from concoord._host.runtime import key_kinds, key_texts
from concoord._host.runtime.functions import running_for
from concoord._host.runtime.key_texts import Range
from concoord._host.runtime.sorted_dict import AFTER_NONE, END, check_bound
from concoord._host.runtime.zoned_keys import joined
from concoord._values import caller_warnings
from concoord._values.forwarding import name_text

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
    if _has_only_values(search) and given_count <= len(index.attributes):
        ranges = [Range(joined(search.values), b"", END)]
        filters = []
    else:
        ranges = _ranges(index, search, entries)
        filters = [_filter(index, it, search.has_texts) for it in _conditions(search)]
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


def _has_only_values(search: Search) -> bool:
    """Return whether a search selects all rows with one value for each of the first attributes."""
    has_no_bounds = search.start is None and search.stop is None and search.prefix is None
    is_special = search.where or search.has_texts or search.is_distinct
    return has_no_bounds and not is_special and are_single(search.values)


def _conditions(search: Search) -> list[Search]:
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
    ranges = _ranges(index, condition._replace(has_texts=has_texts), entries_of(index))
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


def check_keys(index: Index, search: Search, entries: RecordRange, *, is_empty: bool) -> None:
    """Warn of searched values of another kind than the stored keys, and refuse such bounds."""
    # No check below applies to the usual search that has found something.
    if not is_empty and index.references is None and _has_only_values(search):
        return
    if search.has_texts or any(it == [] for it in search.values if type(it) is list):
        return
    # The first value of an `any_of` stands for all its values when kinds are compared.
    values = tuple(it[0] if type(it) is list else it for it in search.values)
    prefix = joined(values)
    bounds = [it for it in (search.start, search.stop, search.prefix) if it is not None]
    for bound in bounds:
        check_bound(entries, prefix, bound, lambda pair: pair[1][len(values)])
    if prefix and is_empty and (clash := entries.clash(prefix)):
        key_kinds.warn(f"a search in {index}", clash)
    elif index.references is not None and search.values and rules.current.has_field_searches:
        _warn_of_other_spellings(index, search.values[0], entries)
    for condition in _conditions(search):
        other = index_named(index.owner, condition.index_name)
        check_keys(other, condition, entries_of(other), is_empty=is_empty)


def _warn_of_other_spellings(index: Index, given: Any, entries: RecordRange) -> None:
    """Warn if a searched parent has further children, which name it as `"7"` in place of `7`."""
    parents = given if type(given) is list else [given]
    names = {name for name in map(name_text, parents) if isinstance(name, str)}
    missed = {key for name in names for key in KeyReader.keys_for_name(name)}
    missed -= {index_key((it,)) for it in parents}
    # Most indexes have keys of only one kind. One read for each other kind shows that.
    kinds = {kind for kind in {key[:1] for key in missed} if _has_prefix(entries, kind)}
    if any(_has_prefix(entries, key) for key in missed if key[:1] in kinds):
        caller_warnings.add(
            f"a search in {index} misses children that name the same parent with another type, "
            'such as 7 and "7". Store one type, or search with any_of([7, "7"])'
        )


def _has_prefix(entries: RecordRange, prefix: bytes) -> bool:
    return bool(entries.scan(prefix, prefix + END, is_reverse=False, count=1))
