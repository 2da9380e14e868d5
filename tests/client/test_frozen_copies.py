"""Which parts of the copy of an attribute refuse changes, and how such a copy is pickled."""

import dataclasses
import functools
import io
import pickle

import attrs
import pydantic
import pytest

from concoord._values.frozen import frozen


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


@pytest.mark.parametrize("cls", [Plain, Slotted, Defined, Validated])
def test_instance_accepts_an_assignment_but_its_list_refuses_changes(cls):
    (loan,) = frozen([cls(days=[3])])
    with pytest.raises(TypeError, match="copy of an attribute"):
        loan.days.append(9)
    loan.days = [9]
    assert loan.days == [9]


@pytest.mark.parametrize("container", [set, frozenset, dict.fromkeys])
def test_list_within_a_key_refuses_changes(container):
    (key,) = frozen(container([Plain([3])]))
    with pytest.raises(TypeError, match="copy of an attribute"):
        key.days.append(9)


def test_private_list_of_a_model_accepts_changes_but_lists_of_its_instances_refuse():
    model = frozen(Private())
    loan = model._loans.pop()
    with pytest.raises(TypeError, match="copy of an attribute"):
        loan.days.append(9)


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
