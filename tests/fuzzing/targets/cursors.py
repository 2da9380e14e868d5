"""The cursors and the typed keys of a search, which may come from anybody's URL.

Each is refused with a `ValueError`, or gives a part of the search's rows in their order. So a
cursor never leads to rows with other values, even if its checksum is right.
"""

import datetime as dt
import functools
import http
import uuid
from decimal import Decimal
from unittest import mock

from fuzzing.inputs import Input

import concoord
from concoord._base.search import Search
from concoord._concoord import sort_key
from concoord._host.runtime import key_kinds, search_results
from concoord._host.runtime.cursors import cursor_at
from concoord.testing import LocalObjects

TIMES = [dt.datetime(2000 + it, 1, 1, it, tzinfo=dt.UTC) for it in range(3)]
GROUPS = {
    "": ["", "a", "a", "a\0", "é"],
    "bool": [False, True],
    "bytes": [b"", b"\1", b"\xff"],
    "date": [it.date() for it in TIMES],
    "datetime": TIMES,
    "duration": [it - TIMES[0] for it in TIMES],
    "enum": [http.HTTPStatus.OK, http.HTTPStatus.GONE],
    "float": [-0.5, 0.1, 1e300],
    "mixed": [1, "1", b"\x11", (1,)],
    "number": [-1, Decimal("0.1"), 2**70],
    "time": [it.time() for it in TIMES],
    "tuple": [(1, "a", (2,)), (1, "b"), (2,)],
    "uuid": [uuid.UUID(int=it) for it in range(3)],
}


class Entry:
    by_key = concoord.Index("group", "key")

    def __init__(self, group=None, key=None):
        self.group, self.key = group, key

    @concoord.readonly
    def find(self, *values, **options):
        rows, _ = search_results.read_page(Entry.by_key, Search("by_key", values, **options))
        return [(name, cursor) for name, *_, cursor in rows]


@functools.cache
def entries():
    objects = LocalObjects(Entry)
    # A migration or an earlier release may leave keys of several kinds.
    with mock.patch.object(key_kinds, "report"):
        for group, keys in GROUPS.items():
            for number, key in enumerate(keys):
                entry = objects.get(Entry, f"{group}/{number}", group=group, key=key)
    return entry


@functools.cache
def all_rows(group, reverse):
    return entries().find(group, reverse=reverse)


def run(data):
    source = Input(data)
    group, reverse = source.choice(list(GROUPS)), source.choice([False, True])
    rows, values, options = all_rows(group, reverse), [group], {}
    match source.below(5):
        case 0:
            _, cursor = source.choice(rows)
            at = source.below(len(cursor) + 1)
            options["after"] = cursor[:at] + source.text() + cursor[at + source.below(4) :]
        case 1:
            key = sort_key(source.choice(list(GROUPS)))[: source.below(16)] + source.read()
            options["after"] = cursor_at("by_key", key)
        case 2:
            values.append(source.read().decode(errors="ignore"))
        case 3:
            options[source.choice(["start", "stop"])] = source.read().decode(errors="ignore")
        case 4:
            options.update(start=source.text(), stop=source.text())
    cursors = [cursor for _, cursor in rows]
    try:
        found = entries().find(*values, reverse=reverse, has_texts=True, **options)
    except ValueError:
        assert options.get("after") not in cursors
        return
    first = rows.index(found[0]) if found else len(rows)
    assert found == (rows[first:] if "after" in options else rows[first : first + len(found)])
    if options.get("after") in cursors:
        assert first == cursors.index(options["after"]) + 1
    if options.keys() in ({"start"}, {"stop"}):
        (bound,) = options.values()
        find = functools.partial(entries().find, group, has_texts=True)
        assert find(stop=bound) + find(start=bound) == all_rows(group, reverse=False)
