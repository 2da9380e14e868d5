"""Compares a proxy with the same object in plain Python, for random sequences of steps.

A step follows a path of attributes and items, and then reads, assigns, or calls a method of a
container. Through a proxy it must have the same result and effect, or raise and have no effect.
"""

from __future__ import annotations

import collections
import copy
import functools
import random

import pytest
import subjects
from subjects import READS, SUBJECTS, Data, Defined, Holder, Model, Stepper, outcome

import concoord
from concoord.testing import Cluster, LocalObjects

STEPS = 40
KEYS = "a", "b", "c"
INSTANCES = Data, Defined, Model
MAPPINGS = dict, collections.UserDict
SEQUENCES = list, tuple, collections.deque
REFUSALS = "the change would be lost", "call a method of it"


@pytest.fixture(
    scope="module",
    params=["local", *(pytest.param(it, marks=pytest.mark.cluster) for it in ("folder", "three"))],
)
def db(request, tmp_path_factory):
    if request.param == "local":
        yield LocalObjects(*SUBJECTS.values(), Stepper)
    elif request.param == "folder":
        folder = tmp_path_factory.mktemp("model") / "data"
        with concoord.open(folder, *SUBJECTS.values(), Stepper) as session:
            yield session
    else:
        with concoord.open(request.getfixturevalue("address")) as session:
            yield session


@pytest.fixture(scope="module")
def address():
    with Cluster(3, [*SUBJECTS.values(), Stepper]) as cluster:
        yield cluster.address


@pytest.mark.parametrize("place", ["program", "method"])
@pytest.mark.parametrize("subject", SUBJECTS)
def test_each_step_has_the_same_effect_or_raises_and_has_none(db, subject, place):
    seen = collections.Counter()
    for seed in range(12 if isinstance(db, LocalObjects) else 2):
        name = f"{place} {seed}"
        proxy = db.get(SUBJECTS[subject], name)
        if place == "program":
            run = functools.partial(outcome, proxy)
        else:
            run = functools.partial(db.get(Stepper).run, subject, name)
        seen += compare(SUBJECTS[subject](), proxy, run, random.Random(f"{subject} {name}"))
    assert seen["returned"] > 0
    assert seen["refused"] > 0 or subject == "Group"


def compare(plain, proxy, run, draws):
    """Take random steps with both, and count their outcomes."""
    seen = collections.Counter()
    for _ in range(STEPS):
        step = path, action, _ = random_step(plain, draws)
        kind, result = run(*copy.deepcopy(step))
        if kind == "raised" and any(it in result[1] for it in REFUSALS):
            assert action not in READS, step
            assert path or "attribute" in action, step
            kind = "refused"
        else:
            expected_kind, expected = outcome(plain, *copy.deepcopy(step))
            assert kind == expected_kind, (step, result, expected)
            assert kind == "raised" or result == expected, step
        assert proxy.state() == plain.state(), step
        seen[kind] += 1
    return seen


def random_step(plain, draws):
    path = []
    value = plain
    while draws.random() < 0.6 and (parts := parts_of(value)):
        way, key = draws.choice(parts)
        path.append((way, key))
        value = subjects.WAYS[way](value, key)
    action, *arguments = draws.choice(actions_for(value, draws))
    return path, action, arguments


def parts_of(value):
    """Return the ways to the parts of a value that have parts themselves."""
    if isinstance(value, MAPPINGS):
        # A read-only dict always refuses `setdefault`, so only the proxy itself gets that call.
        own = ["setdefault"] if type(value) in SUBJECTS.values() else []
        ways = "[]", "get", "values", "items", *own
        found = [(way, key) for way in ways for key in value]
    elif isinstance(value, SEQUENCES):
        ways = "[]", "loop", "reversed", *(["slice"] if isinstance(value, list) else [])
        found = [(way, index) for way in ways for index in range(len(value))]
    else:
        found = [("attribute", "value")] if isinstance(value, (Holder, *INSTANCES)) else []
    return [it for it in found if not isinstance(subjects.WAYS[it[0]](value, it[1]), int | None)]


def actions_for(target, draws):
    value = random_value(draws)
    more = draws.choice([1, [value]])
    if isinstance(target, (Holder, *INSTANCES)):
        own = [("put", value)] * 3 if isinstance(target, Holder) else []
        return [
            *(("bool",), ("read attribute",), ("set attribute", value), ("delete attribute",)),
            *(("add to attribute", more), *own),
        ]
    key = draws.choice(KEYS) if isinstance(target, MAPPINGS) else draws.randint(-1, 2)
    if isinstance(target, set):
        own = [(it, key) for it in ("add", "add", "discard", "remove")]
        own += [(it, {key, 7}) for it in ("update", "difference_update", "union")]
    else:
        own = [("read item", key), ("set item", key, value), ("delete item", key)]
        own += [("add to item", key, more)] * 2
    if isinstance(target, MAPPINGS):
        own += [("get", key), ("pop", key), ("popitem",), ("setdefault", key, value)]
        own += [("update", {key: value})] * 3
    elif isinstance(target, list | collections.deque):
        own += [("append", value), ("extend", [value, 1]), ("insert", key, value), ("pop",)]
        own += [("reverse",), ("remove", 1), ("count", value), ("add to variable", [value])]
    return [("bool",), ("len",), ("in", key), ("clear",), *own]


def random_value(draws, depth=3):
    if depth == 0 or draws.random() < 0.15:
        return draws.randint(0, 3)
    parts = [random_value(draws, depth - 1) for _ in range(draws.randint(1, 2))]
    cls = draws.choice([*SEQUENCES, *INSTANCES, list, dict, collections.OrderedDict, set])
    if cls in INSTANCES:
        return cls(value=parts[0])
    if issubclass(cls, dict):
        return cls(zip(KEYS, parts, strict=False))
    return {len(parts)} if cls is set else cls(parts)
