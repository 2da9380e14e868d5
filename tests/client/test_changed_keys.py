"""Built-in objects with keys and items that were written in another form."""

import dataclasses
import datetime as dt
import random
from typing import NamedTuple

import pydantic
import pytest

from concoord import standin
from concoord.exception import ConcoordWarning
from concoord.proxy import Map, PriorityQueue

pytestmark = pytest.mark.filterwarnings("error::concoord.exception.ConcoordWarning")


@dataclasses.dataclass(frozen=True)
class Seat:
    row: int
    floor: int = 0
    wing: str = "west"


class Point(NamedTuple):
    row: int
    floor: int = 0
    wing: str = "west"


class Code(pydantic.BaseModel, frozen=True):
    row: int
    floor: int = 0
    wing: str = "west"


def older(cls, **fields):
    """Return an instance from the time when the class had only these fields."""
    is_tuple = issubclass(cls, tuple)
    kind = standin.NAMED_TUPLE if is_tuple else standin.DATACLASS
    origin = standin.Origin(kind, True, is_tuple, __name__, cls.__name__)
    return standin.Record(origin, fields, {"__unset__": []} if cls is Code else {})


@pytest.mark.parametrize("wrap", [lambda it: it, lambda it: ("hall", it)], ids=["alone", "nested"])
@pytest.mark.parametrize("cls", [Seat, Point, Code])
def test_map_finds_a_key_whose_class_has_gained_fields(shared, cls, wrap):
    with Map(shared.bootstrap) as seats:
        seats.put(wrap(older(cls, row=1)), "first")
        seats.put(wrap(older(cls, row=2, wing="west")), "second")
        keys = [wrap(cls(row=1)), wrap(cls(row=2))]
        assert seats.keys() == keys
        assert [seats[it] for it in keys] == ["first", "second"]
        assert seats.get(wrap(cls(row=1, floor=1))) is None
        assert seats.put(key=keys[0], value="third") == "first"
        seats.update({keys[1]: "fourth", wrap(cls(row=3)): "fifth"})
        assert seats.values() == ["third", "fourth", "fifth"]
        assert [seats.pop(it) for it, _ in seats.items()] == ["third", "fourth", "fifth"]
        with pytest.raises(KeyError) as raised:
            seats[keys[0]]
        assert raised.value.args == (keys[0],)


Wide = dataclasses.make_dataclass("Wide", [(it, int, 0) for it in "abcdef"], frozen=True)
Wide.__module__ = __name__


@pytest.mark.parametrize(
    ("stored", "present"),
    [
        (older(Seat, row=1, block=2), Seat(1)),
        (older(Wide, a=1), Wide(1)),
        (Wide(older(Seat, row=1, block=2)), Wide(Seat(1))),
    ],
    ids=["lost a field", "gained five", "inner class"],
)
def test_map_raises_if_a_change_of_its_class_may_hide_a_key(shared, stored, present):
    with Map(shared.bootstrap) as seats:
        seats.update({"oldest": 0, Seat(9): 0, stored: "first", Wide(9): 0})
        with pytest.raises(TypeError, match="stored before the class"):
            seats.get(present)
        with pytest.raises(TypeError, match="stored before the class"):
            seats.put(key=present, value="second")
        assert len(seats) == 4
        seats.pop(stored)
        assert seats.get(Seat(5)) is seats.get(Wide(5)) is None


@dataclasses.dataclass(frozen=True)
class Chair:
    row: int
    floor: int = 0
    wing: str = dataclasses.field(default_factory=lambda: "west")


def test_map_warns_of_a_renamed_class(shared):
    with Map(shared.bootstrap, name="renamed") as seats:
        seats.put(Seat(1), "first")
        with pytest.warns(ConcoordWarning, match="store them again"):
            assert seats.get(Chair(1)) is None


def test_map_raises_for_a_new_field_with_a_factory(shared):
    with Map(shared.bootstrap, name="factory") as seats:
        seats.put(older(Chair, row=1, floor=0), "first")
        with pytest.raises(TypeError, match="store them again"):
            seats.get(Chair(1))


def test_named_tuple_does_not_find_a_shorter_plain_one(shared):
    with Map(shared.bootstrap) as points:
        points.put((1,), "plain")
        assert Point(1) not in points


def test_named_tuple_does_not_find_a_shorter_one_with_other_fields(shared):
    class Row(NamedTuple):
        row: int

    with Map(shared.bootstrap) as points:
        points.update({Row(1): "other class", older(Point, row=2, wing=5): "other field"})
        assert Point(1) not in points
        assert Point(2, 5) not in points


def test_map_runs_no_default_factory(shared):
    numbers = iter(range(100))

    @dataclasses.dataclass(frozen=True)
    class Ticket:
        number: int = dataclasses.field(default_factory=numbers.__next__)

    with Map(shared.bootstrap) as tickets:
        tickets.put(Ticket(), "first")
    assert Ticket().number == 1


def spelled(tag, text):
    return standin.Unreadable("value", "", tag + b"\x78" + bytes([len(text)]) + text.encode())


@pytest.mark.parametrize(
    ("tag", "forms"),
    [
        (b"\xc0", ["%Y-%m-%dT%H:%M:00.000Z", "%Y-%m-%d %H:%MZ", "%Y%m%dT%H%M00+0000"]),
        (b"\xdacc\x00\x03", ["%Y-%m-%dT%H:%M:00", "%Y-%m-%d %H:%M", "%Y%m%dT%H%M"]),
        (b"\xd9\x03\xec", ["%Y-%m-%d", "%Y%m%d", "%G-W%V-%u"]),
        (b"\xdacc\x00\x04", ["%H:%M:00", "T%H:%M", "%H%M"]),
    ],
    ids=["aware", "naive", "date", "time"],
)
def test_spelling_does_not_affect_a_priority_queue(shared, tag, forms):
    start = dt.datetime(2026, 1, 28, 9, tzinfo=dt.UTC)
    times = [start + dt.timedelta(days=it, minutes=17 * it) for it in range(12)]
    with PriorityQueue(shared.bootstrap) as queue:
        for number in random.Random(0).sample(range(12), 12):
            queue.put((spelled(tag, times[number].strftime(forms[number % 3])), number))
        assert [queue.get()[1] for _ in times] == list(range(12))
