"""Fuzzes the Rust driver's own pickler, which handles *plain* values, against Python's `pickle`.

The driver must write the same bytes, load the same shared references, and run no user code. For any
value that it can't handle, it returns `None`, and `pickle` takes over.
"""

import collections
import dataclasses
import datetime as dt
import enum
import fractions
import pathlib
import pickle
import pickletools
import uuid
import zoneinfo
from decimal import Decimal
from typing import Generic, NamedTuple, TypeVar

import attrs
import pydantic
from fuzzing.inputs import Input

from concoord import SortedDict
from concoord._concoord import PlainPickles
from concoord._host.host import Host
from concoord._host.runtime.functions import Reference
from concoord._host.state import pickling

T = TypeVar("T")

plain = PlainPickles(Host)
hooks = []


class Ordinary:
    def __init__(self, *parts):
        hooks.append("__init__")
        vars(self).update(zip(("first", "second", "x"), parts, strict=False))

    class Nested(Generic[T]):
        value = None


class Slotted:
    __slots__ = ("__dict__", "left", "right")


@dataclasses.dataclass
class Line:
    product: object
    count: object = 1


@dataclasses.dataclass(frozen=True, slots=True)
class Frozen:
    value: object


@attrs.define
class Defined:
    value: object


class Pair(NamedTuple):
    left: object
    right: object = None


class LabelledPair(Pair):
    pass


class Model(pydantic.BaseModel, extra="allow"):
    value: object
    other: int = 0


class Colour(enum.Enum):
    RED = "red"
    BLUE = 2


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


class Hooked:
    def __setstate__(self, state):
        hooks.append("__setstate__")
        vars(self).update(state)


class Hashed:
    name = "key"

    def __hash__(self):
        hooks.append("__hash__")
        return 1


class Watching(type):
    def __getattribute__(cls, name):
        if name in {"Inner", "__slotnames__"}:
            hooks.append(name)
        return super().__getattribute__(name)


class Watched(metaclass=Watching):
    class Inner:
        value = None


class Curious(enum.Enum):
    ONLY = 1

    def __getattribute__(self, name):
        hooks.append(name)
        return super().__getattribute__(name)


class Measured(Pair):
    def __len__(self):
        hooks.append("__len__")
        return 2


def filled(instance, **attributes):
    for name, value in attributes.items():
        setattr(instance, name, value)
    return instance


PLAIN = [
    lambda part: [part(), part()],
    lambda part: [part()],
    lambda part: (part(),),
    lambda part: (part(), part(), part()),
    lambda part: (part(), part(), part(), part()),
    lambda part: {"first": part()},
    lambda part: {"datetime": part(), 7: part()},
    lambda part: Ordinary(part(), part()),
    lambda _: Ordinary(),
    lambda part: filled(Ordinary.Nested(), value=part()),
    lambda part: filled(Slotted(), left=part()),
    lambda part: filled(Slotted(), right=part(), other=part()),
    lambda part: Line(part(), part()),
    lambda part: Frozen(part()),
    lambda part: Defined(part()),
    lambda part: Pair(part(), part()),
    lambda part: filled(LabelledPair(part()), label=part()),
    lambda part: Model(value=part()),
    lambda part: Model(value=part(), more=part()),
    lambda _: [[], (), {}, set(), frozenset(), "", b"", "a", Line, int, float("nan")],
    lambda _: [Colour.RED, Colour.BLUE, Access.READ, fractions.Fraction(1, 3), range(5)],
    lambda _: [Decimal("1.50"), uuid.UUID(int=1 << 127), dt.date.min, dt.timedelta(1, 2, 3)],
    lambda _: dt.datetime(2027, 1, 1, fold=1, tzinfo=dt.UTC),
    lambda _: Reference(Line, "name"),
]
"""Builders of values that the driver must pickle itself, provided that it can pickle the parts."""

OTHERS = [
    lambda part: filled(Hooked(), value=part()),
    lambda part: {Hashed(): part()},
    lambda part: collections.deque([part()]),
    lambda part: collections.OrderedDict(key=part()),
    lambda part: collections.defaultdict(list, key=part()),
    lambda part: SortedDict({1: part()}),
    lambda part: [part()] * 1000,
    lambda part: [part(), *map(str, range(998))],
    lambda _: [bytearray(1), 1j, object(), len, type(None), "\ud800", pathlib.PurePosixPath("a")],
    lambda _: dt.datetime(2027, 1, 1, tzinfo=zoneinfo.ZoneInfo("UTC")),
    lambda _: Access.READ | Access.WRITE,
    lambda _: Watched.Inner(),
    lambda _: Curious.ONLY,
    lambda part: Measured(part()),
]


class Builder:
    """Builds a random value, in which parts may be shared and may form cycles."""

    def __init__(self, source):
        self._source = source
        self._made = []

    def value(self, depth):
        source = self._source
        match source.below(16 if depth else 8):
            case 0 | 1:
                value = source.kind()()
            case 2:
                value = source.choice([1, -1]) * ((1 << source.below(2100)) - source.below(2))
            case 3:
                value = source.choice(["é", b"x"]) * source.choice([2, 255, 256, 21_800, 65_500])
            case 4:
                draw = source.kind()
                make = source.choice([set, frozenset, dict.fromkeys])
                value = make(draw() for _ in range(source.below(12)))
            case 5 | 6 | 7:
                return source.choice(self._made or [None])
            case 8:
                value = source.choice(OTHERS)(lambda: self.value(depth - 1))
            case _:
                value = source.choice(PLAIN)(lambda: self.value(depth - 1))
        self._made.append(value)
        return value

    def add_cycle(self):
        holder = self._source.choice(self._made or [None])
        if type(holder) is list:
            holder.append(self._source.choice(self._made))
        elif type(holder) in (Ordinary, Line):
            holder.first = self._source.choice([vars(holder), *self._made])


def without_hooks(function, argument):
    hooks.clear()
    result = function(argument)
    assert not hooks
    return result


def check_same(original, ours, theirs):
    """Check that two copies are equal, and share the same parts with the original and internally.

    Pickling a copy together with the original makes every shared part visible in the bytes.
    """
    assert pickling.dumps((original, ours)) == pickling.dumps((original, theirs))


def compare(value):
    """Compare the driver with `pickle` for a value. Return whether the driver handled it itself."""
    pickled = pickle.dumps(value, pickling.PROTOCOL)
    # Warm up. The first use of a class may run its hooks, because the driver examines the class.
    plain.copy(value)
    plain.load(pickled)
    dumped = without_hooks(plain.dump, value)
    assert dumped in (None, pickled)
    loaded = without_hooks(plain.load, pickled + b"ignored")
    copied = without_hooks(plain.copy, value)
    for each in loaded, copied:
        if each is not None:
            check_same(value, each, pickle.loads(pickled))
    return all(it is not None for it in (dumped, loaded, copied))


def compare_damaged(pickled, source):
    """Change one byte of a pickle. If the driver still loads it, `pickle` must load the same."""
    damaged = bytearray(pickled)
    damaged[source.below(len(damaged))] = source.choice(damaged)
    plain.load(bytes(damaged))
    # Load once more before comparing. The first load of a new attribute name interns that string,
    # so only later loads share it in the same way as `pickle` does.
    if (first := without_hooks(plain.load, bytes(damaged))) is not None:
        loaded, expected = plain.load(bytes(damaged)), pickle.loads(damaged)
        try:
            pickling.dumps(expected)
        except (AttributeError, KeyError, TypeError):  # the damaged value lacks an attribute
            return
        # Skip values with a NaN, whose position in a set depends on its memory address.
        if not any(it != it for _, it, _ in pickletools.genops(bytes(damaged))):
            check_same(first, loaded, expected)


def run(data):
    source = Input(data)
    builder = Builder(source)
    value = builder.value(depth=4)
    for _ in range(source.below(3)):
        builder.add_cycle()
    is_plain = compare(value)
    if is_plain:
        compare_damaged(plain.dump(value), source)
    return is_plain
