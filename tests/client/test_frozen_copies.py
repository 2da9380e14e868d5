"""Which parts of the copy of an attribute refuse changes, and how such a copy is pickled."""

import abc
import collections
import copy
import dataclasses
import functools
import io
import pickle
from typing import ClassVar, Generic, TypeVar

import attrs
import pydantic
import pytest

from concoord._values.frozen import frozen
from concoord.standin import DATACLASS, Origin, Record

T = TypeVar("T")


class Plain:
    def __init__(self, days):
        self.days = days


@dataclasses.dataclass(slots=True)
class Slotted:
    days: list


@attrs.define
class Defined:
    days: list


class Validated(pydantic.BaseModel, validate_assignment=True):
    days: list


class Private(pydantic.BaseModel):
    _loans: list = pydantic.PrivateAttr(default_factory=lambda: [Plain([3])])


@dataclasses.dataclass
class Box:
    days: list


class Page(pydantic.BaseModel, Generic[T]):
    days: list[T]


@pydantic.dataclasses.dataclass
class Checked:
    days: list


class Exact(abc.ABC):  # noqa: B024 - its metaclass is what matters
    """Uses `type(self)` and the hooks of subclasses, as hand-written classes do."""

    subclasses: ClassVar[list] = []

    def __init_subclass__(cls, *, required):
        cls.subclasses.append(cls)

    def __init__(self, days):
        self.days = days

    def __eq__(self, other):
        return type(self) is type(other) and self.days == other.days

    def __hash__(self):
        return hash((type(self), *self.days))

    def doubled(self):
        return type(self)(self.days * 2)

    @functools.cached_property
    def total(self):
        self._cached_count = len(self.days)
        return sum(self.days)


def stand_in(days):
    return Record(Origin(DATACLASS, False, False, "absent", "Loan"), {"days": days}, {})


WITH_EQUALITY = [Box, Slotted, Defined, Validated, Page[int], Checked, Exact, stand_in]


@pytest.mark.parametrize("cls", [Plain, *WITH_EQUALITY])
def test_instance_and_its_list_refuse_changes(cls):
    (loan,) = frozen([cls(days=[3])])
    with pytest.raises(TypeError, match="copy of an attribute"):
        loan.days.append(9)
    with pytest.raises(TypeError, match="copy of an attribute"):
        loan.days = [9]
    assert loan.days == [3]
    cls(days=[3]).days = [9]


@pytest.mark.parametrize("cls", WITH_EQUALITY)
def test_frozen_instance_imitates_a_plain_one(cls):
    plain = cls(days=[3])
    loan = frozen(cls(days=[3]))
    assert plain == loan == plain != frozen(cls(days=[4]))
    assert loan == frozen(cls(days=[3]))
    assert loan.__class__ is type(plain)
    assert {type(plain): "found"}[type(loan)] == "found"
    assert isinstance(plain, type(loan))
    assert type(copy.copy(loan)) is type(copy.deepcopy(loan)) is type(plain)


@pytest.mark.parametrize("cls", [Plain, Box, Slotted, Defined, Validated, Exact, stand_in])
def test_frozen_instance_is_pickled_as_a_plain_one(cls):
    days = [3] if cls is Validated else 3
    loaded = pickle.loads(pickle.dumps(frozen(cls(days=days))))
    assert (type(loaded), loaded.days) == (type(cls(days=days)), days)


def test_frozen_instance_creates_plain_ones_fills_caches_and_runs_no_hook():
    loan = frozen(Exact([3]))
    assert hash(loan) == hash(Exact([3]))
    assert type(loan.doubled()) is Exact
    assert loan.total == 3
    assert Exact.subclasses == []


def test_frozen_instance_is_ordered_and_copied_by_its_own_methods():
    class Rank(Plain):
        def __lt__(self, other):
            return self.days < other.days if type(self) is type(other) else NotImplemented

    class Table(collections.UserDict):
        pass

    assert Rank(1) < frozen(Rank(2)) < Rank(3)
    table = frozen(Table(tea=[])).copy()
    table["jam"] = []
    assert (type(table), table) == (Table, {"tea": [], "jam": []})


def test_frozen_model_is_dumped_and_validated():
    loan = frozen(Validated(days=[3]))
    outer = pydantic.create_model("Outer", loan=(Validated | Page[int], ...))
    assert outer(loan=loan).model_dump_json() == '{"loan":{"days":[3]}}'
    assert repr(loan) == "Validated(days=[3])"


def test_cycle_of_frozen_instances_is_copied():
    loan = Plain(None)
    loan.days = loan
    copied = copy.deepcopy(frozen(loan))
    assert copied.days is copied
    assert type(copied) is Plain


def test_immutable_instance_and_sentinel_keep_their_class():
    immutable = dataclasses.make_dataclass("Key", ["days"], frozen=True)
    sentinel = type("Missing", (), {})
    assert [type(it) for it in frozen([immutable(3), sentinel()])] == [immutable, sentinel]


@pytest.mark.parametrize("base", [list, dict, set, collections.deque, collections.OrderedDict])
def test_subclass_of_a_container_refuses_changes(base):
    cls = type("Own", (base,), {})
    own = frozen(cls({"tea": 1}))
    with pytest.raises(TypeError, match="copy of an attribute"):
        own.clear()
    copied = copy.deepcopy(own)
    assert (type(copied), copied) == (cls, own)
    copied.clear()


@pytest.mark.parametrize("container", [set, frozenset, dict.fromkeys])
def test_list_within_a_key_refuses_changes(container):
    (key,) = frozen(container([Plain([3])]))
    with pytest.raises(TypeError, match="copy of an attribute"):
        key.days.append(9)


def test_private_list_of_a_model_refuses_changes():
    model = frozen(Private())
    with pytest.raises(TypeError, match="copy of an attribute"):
        model._loans.pop()
    with pytest.raises(TypeError, match="copy of an attribute"):
        model._loans[0].days.append(9)


def test_private_list_refuses_changes_unless_it_is_a_cache():
    loan = Plain(3)
    loan._cache_sizes = []
    loan._cached_totals = {}
    loan._uncached_orders = []
    loan = frozen(loan)
    with pytest.raises(TypeError, match="copy of an attribute"):
        loan._uncached_orders.append(1)
    with pytest.raises(TypeError, match="copy of an attribute"):
        loan._cache_sizes.append(1)
    loan._cached_totals[1] = 2
    assert loan._cached_totals == {1: 2}


@pytest.mark.parametrize("create", [KeyError, io.BytesIO, lambda: functools.partial(int)])
def test_copy_is_pickled_with_its_empty_dict_as_in_release_2_3(create):
    expected = create()
    assert vars(expected) == {}
    assert pickle.dumps(frozen(create())) == pickle.dumps(expected)
