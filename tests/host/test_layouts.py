"""Only values whose pickle surely loads count as data-only: their records get no trial load."""

import collections
import dataclasses
import datetime
import enum
import fractions
import pathlib
import pickle
import random
import typing

import attrs
import version3

from concoord._host.state.layouts import layout_of


class Pair(typing.NamedTuple):
    left: int


class CheckedPair(Pair):
    def __new__(cls):
        return super().__new__(cls, 1)


@attrs.frozen
class Frozen:
    value: int


@attrs.frozen(getstate_setstate=False)
class FrozenWithoutState:
    value: int


@dataclasses.dataclass
class Box(typing.Generic[typing.AnyStr]):
    value: int


class Forwarding:
    def __getattr__(self, name):
        return getattr(self.inner, name)


class Bounded(list):
    def extend(self, _items):
        raise OverflowError


class Access(enum.IntFlag):
    READ, WRITE = 1, 2


DATA_ONLY = [
    *(Pair(1), Frozen(1), Box(1), Access(3), version3.State.OPEN, version3.Customer(name="bob")),
    *(collections.defaultdict(list), collections.OrderedDict(), collections.Counter(), Pair),
    *(fractions.Fraction(1, 3), pathlib.Path(), datetime.datetime.min, 1j, frozenset()),
]

OTHERS = [
    *(CheckedPair(), FrozenWithoutState(1), Forwarding(), Bounded(), version3.Fragile()),
    *(random.Random(), ValueError(), type("Unnamed", (), {})(), len),
]


def test_usual_values_are_data_only():
    assert [type(it) for it in DATA_ONLY if not layout_of(it).is_data_only] == []
    assert pickle.loads(pickle.dumps(DATA_ONLY)) == DATA_ONLY


def test_values_that_run_code_or_may_fail_to_load_are_not():
    assert [type(it) for it in OTHERS if layout_of(it).is_data_only] == []
