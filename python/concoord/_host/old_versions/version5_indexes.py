"""The indexes of code that a release before 3.0 has installed.

There, `None` in any attribute left an object out of an index without `keep_none`. Which entries are
stored thus depends on the code, and not on the cluster version. Later code has the note
`INDEX_ENTRIES`. Code without that note keeps the old rule, so that its log can be replayed. The
renewal adds the note, and thereby rebuilds the affected indexes like any other changed index.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from concoord._base import rules
from concoord._base.index import Index
from concoord._base.ready_made import is_ready_made
from concoord._concoord import index_key
from concoord._host.runtime import key_kinds, parent_spellings
from concoord._values import caller_warnings
from concoord.exception import RefusedError

if TYPE_CHECKING:
    from concoord._base.search import Search
    from concoord._concoord import RecordRange

_AWAITS_REBUILD = "_awaits_rebuild"


def keep_old_entries(cls: type) -> None:
    """Make the indexes of a class follow the old rule."""
    for base in cls.__mro__:
        for index in vars(base).values():
            if type(index) is Index and index.keep_none is None and index.attributes[1:]:
                index.keep_none = False
                # The ready-made classes mean to leave those objects out.
                setattr(index, _AWAITS_REBUILD, not is_ready_made(base))


def awaits_rebuild(index: Index) -> bool:
    """Return whether an index may lack entries that its declaration asks for."""
    return getattr(index, _AWAITS_REBUILD, False)


def check_complete(index: Index, search: Search) -> None:
    """Refuse a search that might miss rows, because the renewal has failed to rebuild its index."""
    if not awaits_rebuild(index) or not rules.current.has_complete_searches:
        return
    # `None` lies in no range, so a bound excludes it as a value does.
    has_bound = any(it is not None for it in (search.start, search.stop, search.prefix))
    if len(search.values) + has_bound < len(index.attributes):
        raise RefusedError(
            f"{index} still lacks the objects with None in a later attribute, because its rebuild "
            "has failed. The log of the replica names the cause. Correct that, or give the index "
            "keep_none=False"
        )


def warn_of_kinds(index: Index, search: Search, entries: RecordRange, missed: bytes) -> None:
    """Warn of searched values of another kind. `missed` is a sort key that has found nothing."""
    if missed and (clash := entries.clash(missed)):
        key_kinds.report(f"a search in {index}", clash)
    elif index.references is not None and search.values and rules.current.has_field_searches:
        _warn_of_other_spellings(index, search.values[0], entries)


def _warn_of_other_spellings(index: Index, given: Any, entries: RecordRange) -> None:
    """Warn if a searched parent has further children, which name it as `"7"` in place of `7`."""
    parents = given if type(given) is list else [given]
    missed = {key for it in parents for key in parent_spellings.sort_keys(it)}
    missed -= {index_key((it,)) for it in parents}
    if any(parent_spellings.has_prefix(entries, key) for key in missed):
        caller_warnings.add(
            f"a search in {index} misses children that name the same parent with another type, "
            'such as 7 and "7". Store one type, or search with any_of([7, "7"])'
        )
