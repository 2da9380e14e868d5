"""Tests the class without a cluster."""

from uuid import uuid4

import pytest
from accounts import Account, ConflictError, Opening, Transfer, UnknownAccountError
from pydantic import ValidationError

from concoord.testing import LocalObjects


@pytest.fixture
def objects() -> LocalObjects:
    objects = LocalObjects(Account)
    for name in "ada", "bob":
        objects.get(Account, name).open(Opening(owner=name.title(), cents=100))
    return objects


def test_transfer_to_an_unknown_account_changes_nothing(objects: LocalObjects) -> None:
    ada = objects.get(Account, "ada")
    with pytest.raises(UnknownAccountError):
        ada.transfer(uuid4(), Transfer(to="eve", cents=30))
    assert ada.summary().cents == 100
    assert objects.names(Account) == ["ada", "bob"]


def test_key_protects_a_transfer_for_a_day(objects: LocalObjects) -> None:
    ada, key, transfer = objects.get(Account, "ada"), uuid4(), Transfer(to="bob", cents=30)
    assert ada.transfer(key, transfer) == ada.transfer(key, transfer)
    assert ada.summary().cents == 70
    objects.advance(days=1)
    ada.transfer(key, transfer)
    assert ada.summary().cents == 40


def test_account_is_not_overdrawn(objects: LocalObjects) -> None:
    with pytest.raises(ConflictError, match="too low"):
        objects.get(Account, "ada").transfer(uuid4(), Transfer(to="bob", cents=101))
    assert [objects.get(Account, name).summary().cents for name in ("ada", "bob")] == [100, 100]


def test_refused_key_pays_once_the_balance_allows_it(objects: LocalObjects) -> None:
    ada, key, transfer = objects.get(Account, "ada"), uuid4(), Transfer(to="bob", cents=101)
    with pytest.raises(ConflictError, match="too low"):
        ada.transfer(key, transfer)
    objects.get(Account, "bob").transfer(uuid4(), Transfer(to="ada", cents=1))
    assert ada.transfer(key, transfer) == ada.transfer(key, transfer)
    assert ada.summary().cents == 0


def test_account_receives_no_negative_amount(objects: LocalObjects) -> None:
    ada = objects.get(Account, "ada")
    with pytest.raises(ValidationError):
        ada.receive(Transfer.model_construct(to="ada", cents=-1000))
    assert ada.summary().cents == 100
