"""The driver pickles simple values itself, with exactly the results of Python's `pickle`."""

import copyreg
import pickle
import random
import sys

import pytest
from fuzzing.targets import plain_pickles
from fuzzing.targets.plain_pickles import PLAIN, Line, Pair, compare, plain

from concoord import SortedDict
from concoord._values import frozen


@pytest.mark.parametrize("seed", range(4))
def test_random_values_have_the_bytes_and_identities_of_pickle(seed):
    draws = random.Random(seed)
    are_plain = [plain_pickles.run(draws.randbytes(2000)) for _ in range(1000)]
    assert 300 < sum(are_plain) < 1000


@pytest.mark.parametrize("make", PLAIN)
def test_usual_classes_are_plain(make):
    assert compare(make(lambda: ["part"]))


@pytest.mark.parametrize("size", range(65_500, 65_540))
def test_sizes_around_the_end_of_a_frame(size):
    assert compare([bytes(size), 1]) == (size < 65_505)


@pytest.mark.parametrize("value", [1, 256, (), "", [], True])
def test_tiny_pickles(value):
    assert compare(value)


def test_deep_value_is_left_to_pickle():
    value = []
    for _ in range(100_000):
        value = [value]
    assert plain.dump(value) is None


def test_class_that_has_lost_its_name_is_left_to_pickle(monkeypatch):
    pickled = plain.dump(Line("tea"))
    monkeypatch.setattr(plain_pickles, "Line", Pair)
    assert plain.dump(Line("tea")) is None
    monkeypatch.delitem(sys.modules, plain_pickles.__name__)
    assert plain.load(pickled) is None


def test_reducer_that_is_registered_later_counts(monkeypatch):
    assert compare(Line("tea"))
    monkeypatch.setitem(copyreg.dispatch_table, Line, lambda it: (str, (it.product,)))
    assert plain.dump(Line("tea")) is None


def test_named_tuple_with_a_new_field_is_left_to_pickle():
    class Short:
        def __reduce__(self):
            return Pair, (1,)

    called = pickle.dumps(Short(), 5)
    created = called.replace(pickle.REDUCE, pickle.NEWOBJ)
    assert [plain.load(it) for it in (called, created)] == [None, None]
    assert pickle.loads(created) == Pair(1, None)


def test_mapping_is_stored_but_not_copied():
    value = [SortedDict({1: 2})]
    assert plain.load(plain.dump(value)) == value
    assert plain.copy(value) is None


def test_copy_of_an_attribute_is_plain_unless_it_has_a_frozen_container():
    assert compare(frozen.frozen(Line("tea")))
    assert plain.copy(frozen.frozen(Line(["tea"]))) is None
