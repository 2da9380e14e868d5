"""The driver pickles simple values itself, with exactly the results of Python's `pickle`."""

import copyreg
import datetime
import enum
import pickle
import random
import sys

import pydantic
import pytest
from fuzzing.inputs import Input
from fuzzing.targets import plain_pickles
from fuzzing.targets.plain_pickles import PLAIN, Builder, Colour, Line, Pair, compare, plain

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
    assert plain.copy_mutable_parts(Line("tea")) is None
    monkeypatch.delitem(sys.modules, plain_pickles.__name__)
    assert plain.load(pickled) is None


def test_reducer_that_is_registered_later_counts(monkeypatch):
    assert compare(Line("tea"))
    monkeypatch.setitem(copyreg.dispatch_table, Line, lambda it: (str, (it.product,)))
    assert plain.dump(Line("tea")) is None
    assert plain.copy_mutable_parts(Line("tea")) is None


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
    assert plain.copy_mutable_parts(value) is None


def test_copy_of_an_attribute_is_left_to_pickle():
    assert plain.copy(frozen.frozen(Line("tea"))) is None
    assert plain.copy(frozen.frozen(Line(["tea"]))) is None


class Profile(pydantic.BaseModel):
    value: object
    following: bool = False


class Cached(pydantic.BaseModel):
    value: object
    _cache: list = []


def outline(value, numbers):
    """Describe a value. Each mutable part gets a number, so the result shows what is shared."""
    is_instance = hasattr(value, "__dict__") and not isinstance(value, (type, enum.Enum))
    if type(value) is tuple:
        return tuple(outline(it, numbers) for it in value)
    if not is_instance and type(value) not in {list, dict}:
        return repr(value)
    if id(value) in numbers:
        return numbers[id(value)]
    numbers[id(value)] = len(numbers)
    if is_instance:
        given = sorted(getattr(value, "model_fields_set", ()))
        return type(value), given, outline(tuple(vars(value).items()), numbers)
    return type(value), outline(tuple(value.items() if type(value) is dict else value), numbers)


@pytest.mark.parametrize("seed", range(4))
def test_copy_for_a_row_equals_that_of_pickle_and_shares_nothing_mutable(seed, monkeypatch):
    usual = [
        lambda part: Profile(value=part()),
        lambda part: Profile(value=part(), following=True),
        lambda part: Line(part(), Colour.RED),
    ]
    private = [lambda part: Cached(value=part())]
    monkeypatch.setattr(plain_pickles, "PLAIN", PLAIN + private + usual * 10)
    draws = random.Random(seed)
    copied_classes = set()
    for _ in range(1000):
        builder = Builder(Input(draws.randbytes(2000)))
        value = builder.value(depth=3)
        if draws.random() < 0.2:
            builder.add_cycle()
        if (ours := plain.copy_mutable_parts(value)) is not None:
            theirs = pickle.loads(pickle.dumps(value))
            assert outline((value, ours), {}) == outline((value, theirs), {})
            copied_classes.add(type(value))
    assert {Profile, Line, list, dict} <= copied_classes
    assert Cached not in copied_classes


def test_copy_of_a_model_has_its_own_set_of_given_fields():
    original = Profile(value=1)
    plain.copy_mutable_parts(original).following = True
    assert original.model_fields_set == {"value"}


class OwnZone(datetime.tzinfo):
    def utcoffset(self, _moment):
        return datetime.timedelta(hours=1)


def test_time_in_a_zone_of_the_user_is_left_to_pickle():
    moment = datetime.datetime(2027, 1, 1, tzinfo=datetime.UTC)
    assert plain.copy_mutable_parts(Line(moment)).product is moment
    in_own_zone = moment.replace(tzinfo=OwnZone())
    assert plain.copy_mutable_parts(Line(in_own_zone)) is None
    assert plain.copy_mutable_parts(Line(in_own_zone.timetz())) is None
