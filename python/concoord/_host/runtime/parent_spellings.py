"""Lets a search in a reference find all children of a parent, however they spell its name.

`7` and `"7"` name the same object, and so do a UUID and its text. But their sort keys differ, so
such a search becomes an `any_of` over the spellings that the index has.
"""

from __future__ import annotations

import contextlib
import uuid
from typing import TYPE_CHECKING, Any

from concoord._base import rules
from concoord._concoord import sort_key
from concoord._values.forwarding import name_text

if TYPE_CHECKING:
    from concoord._base.search import Search
    from concoord._concoord import RecordRange

_UUID_CHARS = 36


def of_value(value: object) -> list[Any]:
    """Return all values that name the same object as `value`. There are none if it is no name."""
    name = name_text(value)
    if not isinstance(name, str):
        return []
    values: list[Any] = [name]
    with contextlib.suppress(ValueError):
        if name.removeprefix("-").isdigit() and str(number := int(name)) == name:
            values.append(number)
        elif len(name) == _UUID_CHARS and str(identifier := uuid.UUID(name)) == name:
            values.append(identifier)
    return values


def sort_keys(value: object) -> list[bytes]:
    """Return the sort key of each value that names the same object as `value`."""
    keys = []
    for spelling in of_value(value):
        # A value that is too large for a key is in no index.
        with contextlib.suppress(ValueError):
            keys.append(sort_key(spelling))
    return keys


def with_stored(search: Search, entries: RecordRange) -> Search:
    """Return a search that has the stored spellings of its parents as its first value."""
    # A text from a URL or a command line already stands for the stored keys of all kinds.
    if not search.values or search.has_texts or not rules.current.refuses_mixed_keys:
        return search
    given, *further = search.values
    # Most indexes have keys of only one kind. One read for each other kind shows that.
    by_type: dict[type, bool] = {}

    def is_stored(spelling: object) -> bool:
        cls = type(spelling)
        if cls not in by_type:
            by_type[cls] = has_prefix(entries, sort_key(spelling)[:1])
        return by_type[cls]

    parents = []
    for parent in given if type(given) is list else [given]:
        others = [it for it in of_value(parent) if type(it) is not type(parent) and is_stored(it)]
        parents += [parent, *others] if not others or is_stored(parent) else others
    if type(given) is list or len(parents) > 1:
        return search._replace(values=(parents, *further))
    return search if parents[0] is given else search._replace(values=(parents[0], *further))


def has_prefix(entries: RecordRange, prefix: bytes) -> bool:
    """Return whether the sort key of any entry begins with these bytes."""
    return bool(entries.scan(prefix, prefix + b"\xff", is_reverse=False, count=1))
