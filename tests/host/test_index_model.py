"""Indexes and items equal dicts and lists, through undo, eviction, restarts and upgrades."""

import contextlib
import copy
import os
import random
from types import SimpleNamespace

import pytest
from support import frames
from support.frames import CallInfo, Raised, WorkerProcess

from concoord.exception import DuplicateError

SHELF, NAMES, ROOMS = "shelves.Shelf", ["a", "ab", "b", "c", "d"], ["hall", "hal", None]
SEEDS = int(os.environ.get("WORKER_SEEDS", "200"))


class Model:
    """Does what `Shelf` does, and undoes it with deep copies."""

    def __init__(self):
        self.shelves, self.running = {}, []

    def outcome(self, name, method, steps):
        before = copy.deepcopy(self.shelves)
        new = SimpleNamespace(books={}, old={0: [0]}, loose=[], label=(None, "hall", None))
        new.indexed = new.label
        self.shelves.setdefault(name, new)
        self.running.append(name)
        try:
            result = [self.step(name, *step) for step in steps]
        except ZeroDivisionError:
            result = "ZeroDivisionError"
            self.shelves = before if method == "atomic" else self.shelves
        self.running.pop()
        if name not in self.running and name in self.shelves:
            code, *_ = self.shelves[name].indexed = self.shelves[name].label
            owners = [it for it in self.shelves.values() if it.indexed[0] == code]
            if code == [] or (code is not None and len(owners) > 1):
                self.shelves = before
                return "TypeError" if code == [] else DuplicateError.__name__
        return result

    def step(self, name, *step):
        shelf = self.shelves[name]
        match step:
            case "put", key, value:
                shelf.books[key] = [value]
            case "append", key, value:
                shelf.books.get(key, []).append(value)
            case "pop", key:
                return shelf.books.pop(key, None) is not None
            case "page", start, stop, reverse, limit:
                items = sorted(shelf.books.items(), reverse=reverse)
                return repr([it for it in items if start <= it[0] < stop][:limit])
            case "count", start, stop:
                return sum(start <= it < stop for it in shelf.books)
            case "cut", start, stop, limit:
                keys = sorted(it for it in shelf.books if start <= it < stop)[:limit]
                return len([shelf.books.pop(it) for it in keys])
            case ["clear" | "replace"]:
                shelf.books = {}
            case ["swap"]:
                shelf.books, shelf.old = shelf.old, shelf.books
            case "loosen", keys:
                shelf.loose = keys
            case "label", *label:
                shelf.label = label
            case ["fail"]:
                raise ZeroDivisionError
            case "nested", key, steps:
                if isinstance(result := self.outcome(name, "atomic", steps), list):
                    return result
                self.shelves[name].books.get(key, []).append("undone")
            case "inner", *call:
                return self.outcome(*call)
            case "remove", other:
                return self.shelves.pop(other, None) is not None
            case "find", room:
                return [name for key, name in self.index(slice(1, 3)) if key[0] == room]
        return None

    def index(self, attributes):
        keys = [(tuple(it.indexed[attributes]), name) for name, it in self.shelves.items()]
        return sorted(it for it in keys if None not in it[0])

    def migrate(self):
        for shelf in self.shelves.values():
            for attribute, items in {"books": shelf.books, "boxes.old": shelf.old}.items():
                for value in items.values():
                    value.append(attribute)
            if shelf.loose:
                shelf.old, shelf.loose = {key: ["boxes.old"] for key in shelf.loose}, []


def instructions(rng, running, is_atomic):
    steps = []
    for _ in range(rng.randrange(6) if len(running) < 4 else 1):
        key, other, method = (
            rng.randrange(-4, 8),
            rng.choice(NAMES),
            rng.choice(["plain", "atomic"]),
        )
        code = rng.choice([None, 1, 1.0, 2, 2.5, 3, 4, 5, 6, []])
        weighted = [
            (30, ("put", key, rng.random())),
            (10, ("append", key, rng.random())),
            (6, ("pop", key)),
            (8, ("page", key - 4, rng.randrange(9), rng.random() < 0.5, rng.randrange(5))),
            (3, ("count", key - 4, rng.randrange(9))),
            (3, ("cut", key - 3, key + 2, rng.choice([None, 0, 2]))),
            (4, (rng.choice(["clear", "replace", "swap", "swap"]),)),
            (2, ("loosen", rng.sample(range(9), rng.randrange(3)))),
            (8, ("label", code, rng.choice(ROOMS), rng.choice([None, -1, 0.5, 2]))),
            (6, ("fail",)),
            (8, ("nested", key)),
            (12 * is_atomic, ("inner", other, method)),
            (2 * (is_atomic and other not in running), ("remove", other)),
            (4 * is_atomic, ("find", "hall")),
        ]
        [(_, step)] = rng.choices(weighted, [weight for weight, _ in weighted])
        if step[0] in {"nested", "inner"}:
            callee = other if step[0] == "inner" else running[-1]
            step = *step, instructions(rng, [*running, callee], is_atomic=True)
        steps.append(step)
    return steps


class Replica:
    """A worker, and the one that an upgrade prepares. Only the log is the same as for others."""

    def __init__(self, workers, rng):
        (self.worker, self.successor), self.rng = workers, rng
        self.migrated = {}
        for each in workers:
            each.ask(frames.restore({}))

    def apply(self, call, index):
        (outcome,) = self.worker.apply(call, index=index, clock_ms=index * 10)
        return type(outcome.error).__name__ if isinstance(outcome, Raised) else outcome

    def read(self, method, name="", **kwargs):
        self.worker.number += 1
        call = self.worker.number, (method, (), kwargs, CallInfo(name=name))
        return self.worker.ask(frames.read([call], of=SHELF))[1][0][1]

    def checkpoint(self):
        """Return the keys and versions, which replicas compare."""
        tables = self.worker.snapshot()
        if self.rng.random() < 0.5:
            self.worker.ask(frames.restore(tables))
        return {key: version for key, (version, _) in tables.get(SHELF, {}).items()}

    def catch_up(self, upgrade):
        """Migrate what has changed, in two pages of any order."""
        table = self.worker.store.tables.get(SHELF, {})
        changed = {key for key, _ in table.items() ^ self.migrated.items()}
        changed |= {key for key in table if key[:1] == b"m" and key.startswith(tuple(changed))}
        keys, self.migrated = self.rng.sample(sorted(changed), len(changed)), table
        for page in keys[::2], keys[1::2]:
            self.migrate(upgrade, page)

    def migrate(self, upgrade, keys, is_last=False):
        page = self.worker.snapshot(lambda it: frames.export_page(it, SHELF, keys, is_last=is_last))
        assert self.successor.ask(frames.migrate_page(page, upgrade=upgrade)) == ("restored", None)
        self.successor.snapshot()

    def upgrade(self, upgrade):
        self.catch_up(upgrade)
        self.migrate(upgrade, [], is_last=True)
        self.worker, self.successor, self.migrated = self.successor, self.worker, {}
        self.successor.ask(frames.restore({}))


def check(replica, model):
    for index, attributes in {"by_code": slice(1), "by_place": slice(1, 3)}.items():
        rows, _ = replica.read("__concoordfind__", index_name=index)
        assert [(key, name) for name, key, *_ in rows] == model.index(attributes)
    for name, shelf in model.shelves.items():
        expected = [(len(it), sorted(it.items())) for it in (shelf.books, shelf.old)]
        assert replica.read("contents", name) == expected


def run(seed, replicas):
    rng, model, upgrade = random.Random(seed), Model(), 1
    for index in range(1, 150):
        name, method = rng.choice(NAMES), rng.choice(["plain", "atomic"])
        steps = instructions(rng, [name], method == "atomic")
        expected = model.outcome(name, method, steps)
        for each in replicas:
            assert each.apply((method, [steps], CallInfo(name=name)), index) == expected, steps
        if rng.random() < 0.15:
            assert replicas[0].checkpoint() == replicas[1].checkpoint()
            if rng.random() < 0.2:
                model.migrate()
                for each in replicas:
                    each.upgrade(upgrade)
                upgrade += 1
                assert replicas[0].checkpoint() == replicas[1].checkpoint()
            else:
                rng.choice(replicas).catch_up(upgrade)
        if rng.random() < 0.3:
            check(rng.choice(replicas), model)
    for index, name in enumerate([*NAMES, "none"], 200):
        replicas[0].apply(("delete object", CallInfo(name=name)), index)
    assert replicas[0].checkpoint().keys() == {b"h"}, "nothing is left of removed objects"


@pytest.mark.heavy
@pytest.mark.parametrize(
    "seeds",
    [range(2), pytest.param(range(SEEDS), marks=[pytest.mark.long, pytest.mark.timeout(3600)])],
)
def test_indexes_and_items_equal_their_model(seeds):
    with contextlib.ExitStack() as stack:
        workers = [
            [stack.enter_context(WorkerProcess(SHELF, cached_objects=size)) for _ in range(2)]
            for size in (1, 1000)
        ]
        for seed in seeds:
            print("seed", seed)
            run(seed, [Replica(it, random.Random(f"{seed} {n}")) for n, it in enumerate(workers)])
