"""Refuses a search for a value of another kind than the stored keys, which could find nothing."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING, Any

from concoord._base import rules
from concoord._concoord import index_key
from concoord._host.old_versions import version5_indexes
from concoord._host.runtime import key_kinds, parent_spellings
from concoord._host.runtime.search_plans import (
    conditions_of,
    entries_of,
    has_only_values,
    index_named,
)
from concoord._host.runtime.sorted_dict import check_bound
from concoord._host.runtime.zoned_keys import joined

if TYPE_CHECKING:
    from concoord._base.index import Index
    from concoord._base.search import Search
    from concoord._concoord import RecordRange


def check(index: Index, search: Search, entries: RecordRange, *, is_empty: bool) -> None:
    """Raise `TypeError` if a value or a bound has another kind than the stored keys."""
    is_strict = rules.current.refuses_mixed_keys
    # No check below applies to the usual search that has found something.
    if not is_empty and (is_strict or index.references is None) and has_only_values(search):
        return
    if search.has_texts or any(it == [] for it in search.values if type(it) is list):
        return
    if is_strict and index.references is not None:
        search = parent_spellings.with_stored(search, entries)
    # The first value of an `any_of` stands for all its values when bounds are compared.
    values = tuple(it[0] if type(it) is list else it for it in search.values)
    prefix = joined(values)
    bounds = [it for it in (search.start, search.stop, search.prefix) if it is not None]
    for bound in bounds:
        check_bound(entries, prefix, bound, lambda pair: pair[1][len(values)])
    if is_strict:
        _check_values(index, search, entries, is_empty=is_empty)
    else:
        version5_indexes.warn_of_kinds(index, search, entries, prefix if is_empty else b"")
    for condition in conditions_of(search):
        other = index_named(index.owner, condition.index_name)
        check(other, condition, entries_of(other), is_empty=is_empty)


def _check_values(index: Index, search: Search, entries: RecordRange, *, is_empty: bool) -> None:
    choices = [_one_of_each_kind(it) if type(it) is list else [it] for it in search.values]
    if not choices or (not is_empty and all(len(it) == 1 for it in choices)):
        return
    for values in itertools.product(*choices):
        # Any name may belong to a parent without children, whatever the other names are.
        is_name = index.references is not None and parent_spellings.of_value(values[0])
        if is_name and not parent_spellings.has_prefix(entries, joined(values[:1])):
            continue
        if clash := entries.clash(joined(values)):
            key_kinds.report(f"a search in {index}", clash)


def _one_of_each_kind(values: list[Any]) -> list[Any]:
    if set(map(type, values)) in ({str}, {int}):
        return values[:1]
    by_kind: dict[object, Any] = {}
    for value in values:
        by_kind.setdefault(_kind_of(value), value)
    return list(by_kind.values())


def _kind_of(value: object) -> object:
    return tuple(map(_kind_of, value)) if isinstance(value, tuple) else index_key((value,))[0]
