"""Atomic methods that run while items of a `SortedDict` are *open*: fetched, and not yet saved."""

import contextlib
import dataclasses
import gc
import random
import sys
import weakref

import pytest

import concoord
from concoord.testing import LocalObjects

scripts = []


@dataclasses.dataclass
class Row:
    numbers: list
    tags: set


class Sheet:
    by_title = concoord.Index("title")

    def __init__(self):
        self.title = ""
        self.rows = concoord.SortedDict()

    def run(self):
        return scripts[-1](self)

    @concoord.atomic
    def attempt(self, change):
        change()


def run(objects, script):
    scripts[:] = [script]
    return objects.get(Sheet).run()


def filled(count):
    objects = LocalObjects(Sheet)
    run(objects, lambda it: it.rows.update({n: Row([], {n}) for n in range(count)}))
    return objects


def test_undo_copies_only_the_items_in_use():
    def count_references():
        return sum(sys.getrefcount(it) for it in gc.get_objects() if type(it) is Row)

    def count_more_references(sheet):
        for n in range(300):
            sheet.attempt(lambda n=n: sheet.rows[n])
        # A savepoint holds two references to each item that it has copied. So the growth of the
        # reference counts shows how many items were copied.
        counts = [count_references()]
        sheet.attempt(lambda: counts.append(count_references()))
        return counts[1] - counts[0]

    assert run(filled(300), count_more_references) <= 2 * 8


def test_item_that_a_failed_method_has_fetched_is_restored_in_place_and_stays_open():
    def script(sheet):
        fetched = []

        def fail():
            fetched.append(sheet.rows[3].numbers)
            fetched[0].append("undone")
            raise LookupError

        for n in range(20):
            sheet.rows[n].numbers.append("first")
        with contextlib.suppress(LookupError):
            sheet.attempt(fail)
        fetched[0].append("second")

    objects = filled(20)
    run(objects, script)
    assert run(objects, lambda it: it.rows[3].numbers) == ["first", "second"]


def test_change_through_a_weak_reference_is_undone():
    def script(sheet):
        cache = weakref.WeakValueDictionary({n: sheet.rows[n] for n in range(20)})

        def fail():
            cache[3].numbers.append("undone")
            raise LookupError

        with contextlib.suppress(LookupError):
            sheet.attempt(fail)
        cache[3].numbers.append("kept")

    objects = filled(20)
    run(objects, script)
    assert run(objects, lambda it: it.rows[3].numbers) == ["kept"]


@pytest.mark.long
def test_item_counts_once_towards_the_limit_of_a_call():
    def script(sheet):
        for _ in range(1100):
            sheet.attempt(lambda: [sheet.rows[n].numbers for n in range(100)])

    run(filled(100), script)


@pytest.mark.parametrize("seed", range(20))
def test_changes_through_fetches_and_old_references_stay_unless_they_are_undone(seed):
    rng = random.Random(seed)
    model = {n: [] for n in range(40)}

    def change(sheet, held, depth):
        n = rng.randrange(40)
        choice = rng.random()
        if choice < 0.1 and depth == 0:
            held[n] = sheet.rows[n].numbers
        elif choice < 0.15 and depth == 0:
            held.pop(n, None)
        elif choice < 0.2 and n not in held:
            sheet.rows[n] = Row([], set())
            model[n] = []
        elif choice < 0.21 and not held:
            sheet.rows.clear()
            sheet.rows.update({n: Row([], set()) for n in model})
            model.update({n: [] for n in model})
        elif choice < 0.8 or depth == 3:
            numbers = held[n] if n in held else sheet.rows[n].numbers
            assert numbers == model[n]
            numbers.append(choice)
            model[n] = [*model[n], choice]
        else:
            attempt(sheet, held, depth + 1)

    def attempt(sheet, held, depth):
        before = dict(model)

        def changes():
            for _ in range(rng.randrange(8)):
                change(sheet, held, depth)
            if rng.random() < 0.4:
                model.update(before)
                raise LookupError

        with contextlib.suppress(LookupError):
            sheet.attempt(changes)

    def script(sheet):
        held = {}
        for _ in range(200):
            change(sheet, held, 0)

    objects = filled(40)
    run(objects, script)
    assert run(objects, lambda it: {n: row.numbers for n, row in it.rows.items()}) == model
