"""Compares searches and references with a simple model that keeps its objects in dicts.

The random calls include edits, undone calls, evictions from the cache, restarts and upgrades.
"""

import collections
import contextlib
import copy
import functools
import itertools
import os
import random

import pytest
from lending import Author, Book
from support import frames
from support.frames import CallInfo, Emitted, Raised, WorkerProcess

from concoord import any_of
from concoord._base.index import indexes_of, keeps_none_at
from concoord._base.search import AnyOf, Search

SEEDS = int(os.environ.get("WORKER_SEEDS", "100"))
CLASSES = [f"lending.{it}" for it in ("Author", "Book", "Desk", "Publisher")]
BOOKS = [f"b{it}" for it in range(24)]
AUTHORS = [f"a{it}" for it in range(12)]
VALUES = {
    "author": AUTHORS,
    "original": BOOKS,
    "publisher": [1, 2],
    "year": [-1, 0, 0.5, 7],
    "room": ["hall", "hal", "den"],
    "title": ["", "t", "te", "tea", "te\0", "tin"],
    "tags": ["tea", "te", "gin", "rum"],
    "codes": range(40),
}
PARENTS = {"author": "Author", "original": "Book", "publisher": "Publisher"}
INDEXES = indexes_of(Book)
SHELVES = [None, "none", {}, {"row": 1}, {"row": 2, "box": {"size": 3}}, {"box": {7: "seven"}}]
"""The values of `shelf`, an attribute that no index has, and that a book lacks until it is set."""
PATHS = [*VALUES, "absent", "shelf", "shelf.row", "shelf.box", "shelf.box.size", "shelf.box.7"]


class RefusedError(Exception):
    pass


class Model:
    def __init__(self):
        self.objects = {"Author": {}, "Book": {}, "Publisher": {}}
        self.seen = None
        """The books as the last call saw them at its end, before any cascade."""

    @property
    def books(self):
        return self.objects["Book"]

    def run(self, steps):
        """Apply the steps of one atomic call to the model. Return whether the call succeeds."""
        before = copy.deepcopy(self.objects)
        try:
            for step in steps:
                self.step(*step)
        except RefusedError:
            self.objects = before
            return False
        self.seen = copy.deepcopy(self.books)
        while orphans := [name for name, book in self.books.items() if self.is_orphan(book)]:
            del self.books[orphans[0]]
        return True

    def edit(self, name, changes, expect):
        """Apply an edit to the model. Return whether the edit succeeds."""
        book = self.books.get(name)
        if book is None or fields_of(book, changes).keys() != changes.keys():
            return False
        if fields_of(book, expect) != expect:
            return False
        edited = copy.deepcopy(book)
        for path, value in changes.items():
            *parents, last = path.split(".")
            functools.reduce(dict.get, parents, edited)[last] = value
        return self.run([("set", "Book", name, edited)])

    def is_orphan(self, book):
        return not all(self.has_parent(book, it) for it in PARENTS)

    def has_parent(self, book, field):
        return book[field] is None or str(book[field]) in self.objects[PARENTS[field]]

    def has_children(self, cls, name):
        (field,) = (it for it in PARENTS if PARENTS[it] == cls)
        return any(str(it[field]) == name for it in self.books.values())

    def step(self, action, cls, name, fields=None):
        existing = self.objects[cls]
        if action == "fail":
            raise RefusedError
        if action == "remove":
            if cls == "Publisher" and self.has_children(cls, name):
                raise RefusedError
            existing.pop(name, None)
            return
        if name not in existing and self.has_children(cls, name):
            raise RefusedError
        book = existing.setdefault(name, dict.fromkeys(VALUES) | {"tags": [], "codes": ()})
        old = dict(book)
        book.update(fields or {})
        changed = {it for it in PARENTS if book[it] != old[it]}
        codes = [code for it in self.books.values() for code in set(it["codes"] or ()) - {None}]
        if len(set(codes)) < len(codes) or not all(self.has_parent(book, it) for it in changed):
            raise RefusedError

    def entries(self, index, values):
        for name, book in self.books.items():
            columns = [
                set(book[it]) if at == index.each_position and book[it] is not None else [book[it]]
                for at, it in enumerate(index.attributes)
            ]
            for key in itertools.product(*columns):
                is_kept = all(keeps_none_at(index, at) for at, it in enumerate(key) if it is None)
                if is_kept and all(map(matches, key, values)):
                    yield key[len(values) :], name

    def rows(self, index, values, where, start=None, stop=None, prefix=None):
        """Return the expected rows: for each, the key without the given values, and the name."""
        rows = set(self.entries(index, values))
        for other, *wanted in where:
            names = {name for _, name in self.entries(other, wanted)}
            rows = {it for it in rows if it[1] in names}
        if start is not None:
            rows = {it for it in rows if order(it[0][0]) >= order(start)}
        if stop is not None:
            rows = {it for it in rows if order(None) < order(it[0][0]) < order(stop)}
        if prefix is not None:
            rows = {it for it in rows if it[0][0] is not None and it[0][0].startswith(prefix)}
        return sorted(rows, key=lambda it: ([*map(order, it[0])], it[1]))


def fields_of(book, paths):
    """Return the expected `fields` of a row."""
    if paths is True:
        return book
    found = {}
    for path in paths:
        value = book
        with contextlib.suppress(KeyError, TypeError):
            for name in path.split("."):
                value = value[int(name) if name.isdigit() else name]
            found[path] = value
    return found


def order(value):
    return (0, 0) if value is None else (1, value)


def matches(value, wanted):
    return value in wanted.values if isinstance(wanted, AnyOf) else value == wanted


def random_fields(rng, most):
    def value(field):
        choices = [None, *VALUES[field]]
        if field in {"tags", "codes"} and rng.random() < 0.9:
            return rng.choice([list, tuple, set])(rng.choices(choices, k=rng.randrange(4)))
        is_unset = field in {"tags", "codes"} or (field == "original" and rng.random() < 0.7)
        return None if is_unset else rng.choice(choices)

    return {it: value(it) for it in rng.sample(list(VALUES), rng.randint(1, most))}


def random_edit(rng, model):
    """Return the name of a book, the changes and the expected values."""
    name = rng.choice([*model.books, rng.choice(BOOKS)])
    changes = random_fields(rng, 3)
    if rng.random() < 0.3:
        changes[rng.choice(["shelf.row", "shelf.box.size"])] = rng.randrange(100)
    present = fields_of(model.books.get(name, {}), ["title", "year"])
    return name, changes, rng.choice([{}, present, {"room": "hall"}])


def random_step(rng):
    fields = random_fields(rng, 5)
    if rng.random() < 0.4:
        fields["shelf"] = rng.choice(SHELVES)
    weighted = [
        (40, ("set", "Book", rng.choice(BOOKS), fields)),
        (14, ("touch", "Author", rng.choice(AUTHORS))),
        (4, ("touch", "Publisher", rng.choice("12"))),
        (2, ("remove", "Author", rng.choice(AUTHORS))),
        (2, ("remove", "Book", rng.choice(BOOKS))),
        (2, ("remove", "Publisher", rng.choice("12"))),
        (2, ("fail", "Book", "")),
    ]
    return rng.choices([it for _, it in weighted], [it for it, _ in weighted])[0]


def random_paths(rng):
    return True if rng.random() < 0.3 else rng.sample(PATHS, rng.randrange(5))


def random_values(rng, index, least):
    values = []
    for at, attribute in enumerate(index.attributes[: rng.randint(least, len(index.attributes))]):
        choices = [*VALUES[attribute], *[None] * keeps_none_at(index, at)]
        several = any_of(rng.choices(choices, k=rng.choice([0, 2, 3, 3, 30])))
        # Allow only one long `any_of`, because a search limits the number of their combinations.
        is_several = rng.random() < 0.5 and not any(
            len(getattr(it, "values", ())) > 3 for it in values
        )
        values.append(several if is_several else rng.choice(choices))
    return tuple(values)


class Replica:
    """A worker, and a second worker that takes its place at the next upgrade."""

    def __init__(self, workers, rng):
        (self.worker, self.successor), self.rng = workers, rng
        for each in workers:
            each.ask(frames.restore({}))

    def run(self, steps, index):
        """Run an atomic call. Return the books that it saw and their count; `None` if it fails."""
        call = "run_and_look", [steps], CallInfo()
        outcomes = self.worker.apply(call, index=index, clock_ms=index)
        (outcome,) = (it for it in outcomes if not isinstance(it, Emitted))
        return None if isinstance(outcome, Raised) else outcome

    def edit(self, name, changes, expect, index):
        """Edit a book. Return whether the edit succeeds."""
        book = CallInfo(of="lending.Book", name=name)
        # The model also replaces a list by a tuple or a set.
        arguments = {"changes": changes, "expect": expect, "change_types": True}
        call = "__concoordedit__", (), arguments, book
        (outcome,) = self.worker.apply(call, index=index, clock_ms=index)
        return not isinstance(outcome, Raised)

    def pages(self, search, of="lending.Book"):
        """Run a search in pages of random sizes, and return all their results together."""
        found = []
        while True:
            self.worker.number += 1
            arguments = search._replace(limit=self.rng.choice([1, 2, 5, 1000])).arguments()
            call = self.worker.number, ("__concoordfind__", (), arguments, CallInfo())
            outcome = self.worker.ask(frames.read([call], of=of))[1][0][1]
            assert not isinstance(outcome, Raised), outcome
            page, cursor, *_ = outcome
            found += [page] if search.counts else page
            if cursor is None:
                return found
            search = search._replace(after=cursor, offset=0)

    def checkpoint(self):
        """Make a checkpoint. Return the version of each record, which is what replicas compare."""
        tables = self.worker.snapshot()
        if self.rng.random() < 0.5:
            self.worker.ask(frames.restore(tables))
        return {(of, key): it[0] for of, table in tables.items() for key, it in table.items()}

    def upgrade(self, upgrade):
        for of, is_last in *((it, False) for it in CLASSES), (CLASSES[-1], True):
            keys = [] if is_last else list(self.worker.store.tables.get(of, {}))
            page = self.worker.snapshot(
                lambda it, of=of, keys=keys, last=is_last: frames.export_page(
                    it, of, keys, is_last=last
                )
            )
            migrated = self.successor.ask(frames.migrate_page(page, upgrade=upgrade))
            assert migrated == ("restored", None)
            self.successor.snapshot()
        self.worker, self.successor = self.successor, self.worker
        self.successor.ask(frames.restore({}))


def check_search(rng, replica, model):
    """Compare a random search with the model. Return its number of rows if it has `where=`."""
    index = rng.choice(list(INDEXES.values()))
    values = random_values(rng, index, 0)
    others = rng.choices(list(INDEXES.values()), k=rng.choice([0, 0, 1, 1, 2]))
    where = [(it, *random_values(rng, it, 1)) for it in others]
    bounds = {}
    for following in index.attributes[len(values) :][:1]:
        names = ["start", "stop", *["prefix"] * isinstance(VALUES[following][0], str)]
        bounds = {it: rng.choice(VALUES[following]) for it in names if rng.random() < 0.2}
    reverse, offset = rng.random() < 0.5, rng.choice([0, 0, 1, 3])
    rows = model.rows(index, values, where, **bounds)[:: -1 if reverse else 1]
    search = Search.of("find", index, values, {"where": where, **bounds})
    assert sum(replica.pages(search._replace(counts=True))) == len(rows), search
    search = search._replace(reverse=reverse, offset=offset)
    found = replica.pages(search._replace(call="shown", args=(offset,)))
    expected = [(*it, (model.books[it[1]]["title"], offset)) for it in rows[offset:]]
    assert [(key[len(values) :], name, result) for name, key, result, _ in found] == expected, (
        search
    )
    paths = random_paths(rng)
    found = replica.pages(search._replace(fields=paths))
    expected = [(name, fields_of(model.books[name], paths)) for _, name in rows[offset:]]
    assert [(name, fields) for name, *_, fields in found] == expected, (search, paths)
    if len(values) < len(index.attributes):
        expected = list(dict.fromkeys(rest[0] for rest, _ in rows))[offset:]
        assert replica.pages(search._replace(is_distinct=True)) == expected, search
        counts = collections.Counter(rest[0] for rest, _ in rows)
        found = replica.pages(search._replace(is_distinct=True, with_counts=True))
        assert found == [(it, counts[it], None) for it in expected], search
    return len(rows) * bool(where)


def check_search_of_class(rng, replica, model):
    """Compare a random search of a class with the model. Return its number of rows."""
    cls, possible = rng.choice([(Book, BOOKS), (Book, BOOKS), (Author, AUTHORS)])
    objects = model.objects[cls.__name__]
    values = rng.choice([(), (), (rng.choice(possible),), (any_of(rng.choices(possible, k=9)),)])
    names = [name for name in sorted(objects) if all(matches(name, it) for it in values)]
    bounds = {}
    for bound in () if values else ("start", "stop", "prefix"):
        if rng.random() < 0.3:
            bounds[bound] = rng.choice(possible)[: rng.randrange(4)]
    names = [it for it in names if bounds.get("start", "") <= it < bounds.get("stop", "z")]
    names = [it for it in names if it.startswith(bounds.get("prefix", ""))]
    search = Search.of("find", cls, values, {**bounds, "reverse": rng.random() < 0.5})
    of = f"lending.{cls.__name__}"
    assert sum(replica.pages(search._replace(counts=True), of)) == len(names), search
    search = search._replace(offset=rng.choice([0, 0, 1, 3]), fields=random_paths(rng))
    # An author can have no attribute, so each path would be an error.
    search = search if cls is Book else search._replace(fields=True)
    expected = [
        (name, (name,), fields_of(objects[name] if cls is Book else {}, search.fields))
        for name in sorted(names, reverse=search.reverse)[search.offset :]
    ]
    found = [(name, key, fields) for name, key, *_, fields in replica.pages(search, of)]
    assert found == expected, search
    return len(found)


def run(seed, replicas):
    rng, model, filtered_rows = random.Random(seed), Model(), 0
    rows_of_classes, edits = 0, collections.Counter()
    for index in range(2, 400, 2):
        steps = [random_step(rng) for _ in range(rng.randint(1, 3))]
        seen = (model.seen, len(model.seen)) if model.run(steps) else None
        assert [it.run(steps, index) for it in replicas] == [seen] * 2, steps
        if rng.random() < 0.5:
            edit = random_edit(rng, model)
            succeeds = model.edit(*edit)
            assert [it.edit(*edit, index + 1) for it in replicas] == [succeeds] * 2, edit
            edits[succeeds] += 1
        if rng.random() < 0.1:
            assert replicas[0].checkpoint() == replicas[1].checkpoint()
            for each in replicas if rng.random() < 0.2 else ():
                each.upgrade(index)
        filtered_rows += check_search(rng, rng.choice(replicas), model)
        rows_of_classes += check_search_of_class(rng, rng.choice(replicas), model)
    assert filtered_rows > 0
    assert rows_of_classes > 0
    assert edits.keys() == {True, False}
    everything = [("Book", it) for it in BOOKS] + [("Author", it) for it in AUTHORS]
    assert replicas[0].run([("remove", *it) for it in everything], 400)
    left = [key for of, key in replicas[0].checkpoint() if of == "lending.Book"]
    assert set(left) <= {b"h"}, "nothing is left of removed objects"


@pytest.mark.heavy
@pytest.mark.parametrize(
    "seeds",
    [range(1), pytest.param(range(SEEDS), marks=[pytest.mark.long, pytest.mark.timeout(3600)])],
)
def test_searches_and_references_equal_their_model(seeds):
    with contextlib.ExitStack() as stack:
        workers = [
            [
                stack.enter_context(WorkerProcess("lending.Desk", cached_objects=size))
                for _ in range(2)
            ]
            for size in (1, 1000)
        ]
        for seed in seeds:
            print("seed", seed)
            run(seed, [Replica(it, random.Random(f"{seed} {n}")) for n, it in enumerate(workers)])
