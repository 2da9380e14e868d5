"""Random operations give the same results on a proxy and on a local container."""

from __future__ import annotations

import collections
import contextlib
import operator
import random
from collections import Counter, OrderedDict, deque

import pytest

import concoord
from concoord.testing import Cluster

CONTAINERS = list, dict, set, deque, Counter, OrderedDict

OPERATORS = {
    **{it.__name__: it for it in (len, bool, list, reversed, operator.neg, operator.pos)},
    **{
        name: getattr(operator, name)
        for name in (
            *("getitem", "setitem", "delitem", "contains", "lt", "le", "gt", "ge"),
            *("add", "sub", "mul", "and_", "or_", "xor", "iadd", "isub", "iand", "ior", "ixor"),
        )
    },
    "str": str,
}


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, CONTAINERS, durable=True) as started:
        yield started


def argument(draw, cls):
    def numbers():
        return [draw.randrange(6) for _ in range(draw.randrange(5))]

    def same_kind():
        return cls(Counter(numbers())) if issubclass(cls, dict) else cls(numbers())

    forms = [
        *[lambda: draw.randrange(-2, 6)] * 5,
        *[same_kind] * 3,
        numbers,
        lambda: range(draw.randrange(4)),
        lambda: slice(draw.randrange(3), draw.choice([None, 4]), draw.choice([None, 2])),
        lambda: draw.choice([None, (1, 2), True]),
    ]
    return draw.choice(forms)()


def outcome(action, target, arguments, cls):
    try:
        result = action(target, *arguments)
        if isinstance(result, collections.abc.Iterator | collections.abc.MappingView):
            result = list(result)
    except Exception as error:
        # Don't compare the text of a `TypeError`, which names the proxy's class for an operator.
        # Compare other arguments as strings, since a range in an exception arrives as its `repr`.
        return type(error), None if isinstance(error, TypeError) else list(map(str, error.args))
    if result is target:
        return "itself"
    # Sort, because the iteration order of a set may change when a restart reloads it.
    if cls is set and isinstance(result, list | str):
        return sorted(map(str, result))
    # The read-only copy of an item has a subclass of its stored type.
    name = type(result).__name__.removeprefix("frozen_")
    return name, list(result.items()) if isinstance(result, dict) else result


def action_of(name):
    return OPERATORS.get(name) or (lambda it, *given: getattr(it, name)(*given))


@pytest.mark.timeout(600)
@pytest.mark.parametrize(("seed", "steps"), [(0, 400), (1, 2500), (2, 2500), (3, 2500)])
@pytest.mark.long_after(1)
def test_proxies_agree_with_local_containers_through_restarts(cluster, seed, steps):
    draw = random.Random(seed)
    local = {cls: cls() for cls in CONTAINERS}
    succeeded = set()
    for _ in range(3):
        with contextlib.closing(concoord.Session(cluster.address)) as db:
            for _ in range(steps):
                cls = draw.choice(CONTAINERS)
                proxy = db.get(cls, seed)
                methods = [it for it in dir(cls) if it[0] != "_" and callable(getattr(cls, it))]
                name = draw.choice([*methods, *OPERATORS])
                given = [argument(draw, cls) for _ in range(draw.choice([0, 1, 1, 2]))]
                if (cls, name) == (set, "pop") and local[set] and not given:
                    local[set].remove(proxy.pop())
                    continue
                if name == "str" and given:
                    continue
                actual = outcome(action_of(name), proxy, given, cls)
                expected = outcome(action_of(name), local[cls], given, cls)
                assert actual == expected, (cls, name, given)
                assert proxy.copy() == local[cls], (cls, name, given)
                if expected != (TypeError, None):
                    succeeded.add((cls, name))
        cluster.restart()
    assert len(succeeded) > 100
