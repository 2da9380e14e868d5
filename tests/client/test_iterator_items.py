"""The list for a returned iterator equals a plain list from which `next` pops the first item."""

import copy
import itertools
import json
import operator
import pickle
import random

import numpy as np
import pytest

import concoord
from concoord._values import iterator_items
from concoord._values.iterators import Items

USES = [
    len, bool, list, tuple, repr, sorted, sum, json.dumps, copy.copy, copy.deepcopy,
    lambda it: pickle.loads(pickle.dumps(it)),
    lambda it: pickle.loads(pickle.dumps(it, 0)),
    lambda it: concoord.decode(concoord.encode(it)),
    lambda it: list(reversed(it)),
    lambda it: (it[0], it[3], it[-1]),
    lambda it: it[2:5],
    lambda it: [*it],
    lambda it: operator.add([0], it),
    lambda it: operator.add(it, [0]),
    lambda it: operator.iadd([0], it),
    lambda it: (it + np.array(1)).tolist(),
    lambda it: it * 2,
    lambda it: 2 * it,
    lambda it: operator.lt([50], it),
    lambda it: 5 in it,
    lambda it: it.index(90),
    lambda it: it.append(7),
    lambda it: it.extend(it),
    lambda it: it.insert(0, 7),
    lambda it: it.pop(),
    lambda it: it.sort(reverse=True),
    lambda it: operator.setitem(it, 0, 7),
    lambda it: operator.delitem(it, 0),
    lambda it: random.Random(1).shuffle(it),
]  # fmt: skip


@pytest.mark.parametrize("use", USES)
def test_gap_is_invisible(monkeypatch, use):
    monkeypatch.setattr(iterator_items, "MOVING_CALLS_MAX", 2)
    monkeypatch.setattr(iterator_items, "MOVED_ITEMS_MAX", 10)
    items, plain = Items(range(100)), list(range(100))
    for is_first in True, False:
        assert [next(items) for _ in range(9)] == [plain.pop(0) for _ in range(9)]
        assert list.__len__(items) > len(plain) or not is_first
        assert use(items) == use(plain)
    assert list(iter(lambda: next(items, None), None)) == plain
    assert items == []


def test_next_moves_a_long_list_only_a_limited_number_of_times():
    items, moves = Items(range(50_000)), 0
    while items:
        before = list.__len__(items)
        assert items[0] == next(items)
        moves += list.__len__(items) != before
    assert moves == iterator_items.MOVING_CALLS_MAX + iterator_items.MOVED_ITEMS_MAX


@pytest.mark.parametrize("loop", [iter, reversed, enumerate])
def test_loop_that_calls_next_sees_no_gap(monkeypatch, loop):
    monkeypatch.setattr(iterator_items, "MOVING_CALLS_MAX", 2)
    monkeypatch.setattr(iterator_items, "MOVED_ITEMS_MAX", 10)

    def seen(items, take):
        for _ in range(9):
            take(items)
        return [(it, take(items), take(items)) for it in itertools.islice(loop(items), 20)]

    assert seen(Items(range(100)), next) == seen(list(range(100)), lambda it: it.pop(0))
