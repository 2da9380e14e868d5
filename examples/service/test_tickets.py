"""Tests the classes without a cluster."""

import pytest
from tickets import Login, Offer, Order, SeatError, Show, User

import concoord
from concoord.object.jobs import Jobs
from concoord.testing import LocalObjects


@pytest.fixture
def objects() -> LocalObjects:
    objects = LocalObjects(Show, Jobs)
    concoord.create(objects.get(Show, "opera"), Offer(seats=20_000, cents=4500))
    return objects


def test_hold_expires_unless_its_seat_is_bought(objects: LocalObjects) -> None:
    opera = objects.get(Show, "opera")
    opera.hold(1, "ada")
    opera.hold(2, "ada")
    opera.buy(2, "ada")
    objects.advance(minutes=10)
    assert opera.taken(start=1) == [2]
    assert objects.emitted(Show, "opera") == [{"taken": 1}, {"taken": 2}, {"free": 1}]


def test_only_the_holder_buys_a_seat_and_only_once(objects: LocalObjects) -> None:
    opera = objects.get(Show, "opera")
    opera.hold(20_000, "ada")
    for method in opera.hold, opera.buy:
        for seat in 0, 20_000, 20_001:
            with pytest.raises(SeatError):
                method(seat, "bob")
    assert opera.buy(20_000, "ada") == opera.buy(20_000, "ada")
    assert objects.count(Order.by_user) == 1


def test_chat_has_pages_with_the_newest_first(objects: LocalObjects) -> None:
    opera = objects.get(Show, "opera")
    for _ in range(22):
        opera.say("ada", "bravo")
    assert [message.number for message in opera.chat()] == list(range(21, 1, -1))
    assert [message.number for message in opera.chat(before=2)] == [1, 0]


def test_login_expires(objects: LocalObjects) -> None:
    login = objects.get(Login, "digest")
    concoord.create(objects.get(User, "ada"), "ada@example.org", b"", b"")
    concoord.create(login, "ada")
    assert login.user() == "ada"
    objects.advance(days=30)
    assert not concoord.exists(login)
