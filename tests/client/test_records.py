"""Dataclasses, enums, named tuples and exceptions of users, as arguments and results."""

from __future__ import annotations

import asyncio
import copy
import dataclasses
import pickle
import subprocess
import sys
import textwrap
from typing import TYPE_CHECKING

import booking
import pytest
from booking import Booking, Category, Extras, Person, Place, Seat, SoldOut, State, Ticket

import concoord
from concoord import aio, exception, standin
from concoord._base import rules
from concoord._base.interface import Parameter
from concoord._concoord import decode, encode
from concoord.proxy.map import Map
from concoord.proxy.priorityqueue import PriorityQueue
from concoord.proxy.queue import Queue
from concoord.testing import Cluster

if TYPE_CHECKING:
    from pathlib import Path

SEAT = Seat(Place(3, 14), Category.DEAR)
TICKET = Ticket(name="Ann", friends=["Bob"], seat=SEAT, note="soon")
VALUES = [SEAT, TICKET, Person(name="Bob"), Place(1, 2), Category.CHEAP, State.FREE, State.TAKEN,
          Extras.MEAL, Extras.MEAL | Extras.WINDOW, {SEAT: [TICKET]}, {Category.DEAR}]  # fmt: skip


@pytest.mark.parametrize("value", VALUES)
def test_value_keeps_its_class_if_that_is_imported(value: object) -> None:
    back = decode(encode(value))
    assert back == value
    assert type(back) is type(value)
    assert repr(back) == repr(value)


def test_dataclass_keeps_attributes_that_are_not_fields() -> None:
    assert TICKET.long == "Ann!Ann!"
    back = decode(encode(TICKET))
    assert (back.label, back.made, back.note) == ("Ann!", 7, "soon")
    assert "long" not in vars(back), "cached values are computed again"


def test_exception_with_any_constructor_keeps_its_attributes() -> None:
    back = decode(encode(SoldOut(Category.DEAR, seats=3)))
    assert type(back) is SoldOut
    assert (str(back), back.category, back.seats) == ("only 3 seats left", Category.DEAR, 3)
    missing = decode(encode(FileNotFoundError(2, "no such thing", "x")))
    assert missing.filename == "x"


@pytest.fixture
def without_booking(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make this a program that has not imported the classes."""
    monkeypatch.delitem(sys.modules, "booking")


@pytest.mark.usefixtures("without_booking")
def test_stand_in_has_the_attributes_and_equality_of_the_original() -> None:
    for value in VALUES[:9]:
        back = decode(encode(value))
        assert isinstance(back, standin.Record | standin.Row)
        assert back.__concoord_class__ == f"booking.{type(value).__name__}"
        for same in [decode(encode(value)), pickle.loads(pickle.dumps(back)), copy.deepcopy(back)]:
            assert same == back
            assert repr(same) == repr(back)
        # The value of `TAKEN` has no encoding. A stand-in does not print the field that is excluded
        # from comparisons.
        if value is not State.TAKEN and value is not TICKET:
            assert repr(back) == repr(value)
        if type(value).__hash__ is None:
            with pytest.raises(TypeError, match="unhashable type"):
                hash(back)
        else:
            assert hash(decode(encode(value))) == hash(back)
    ticket = decode(encode(TICKET))
    assert (ticket.name, ticket.seat.place.row, ticket.label) == ("Ann", 14, "Ann!")
    assert ticket.seat.category == 2
    assert ticket.seat.place == (3, 14)
    assert "booking" not in sys.modules


@pytest.mark.usefixtures("without_booking")
def test_stand_in_names_its_class_for_a_missing_attribute(monkeypatch: pytest.MonkeyPatch) -> None:
    seat = decode(encode(SEAT))
    for each in seat, seat.place:
        with pytest.raises(AttributeError, match=rf"'x': .* for {each.__concoord_class__}, bec"):
            _ = each.x
    monkeypatch.setattr(rules, "current", rules.VERSION_1)
    with pytest.raises(AttributeError, match=r"^'Record' object has no attribute 'x'$"):
        _ = seat.x


def test_stand_in_becomes_an_instance_if_the_class_is_imported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for value in VALUES:
        encoded = encode(value)
        with monkeypatch.context() as patch:
            patch.delitem(sys.modules, "booking")
            back = encode(decode(encoded))
        assert back == encoded
        assert type(decode(back)) is type(value)


@pytest.mark.usefixtures("without_booking")
def test_exception_without_its_class_is_caught_by_its_built_in_base() -> None:
    error = decode(encode(SoldOut(Category.DEAR, seats=3)))
    assert isinstance(error, ValueError)
    assert isinstance(error, exception.RemoteError)
    assert (error.module, error.name, error.seats) == ("booking", "SoldOut", 3)
    assert str(error) == "booking.SoldOut: only 3 seats left"
    for same in [decode(encode(error)), pickle.loads(pickle.dumps(error)), copy.copy(error)]:
        assert type(same) is type(error)
        assert (str(same), same.seats) == (str(error), 3)


def test_attribute_never_hides_a_method() -> None:
    back = decode(encode(TICKET).replace(b"\x65label", b"\x6d__post_init__"))
    assert type(back) is Ticket
    assert not {"label", "__post_init__"} & vars(back).keys()


def test_user_defined_types_can_be_arguments_results_and_errors(
    concoord_cluster_of_bookings: Cluster,
) -> None:
    cluster = concoord_cluster_of_bookings
    with concoord.proxy_for(Booking)(cluster.address) as proxy:
        ticket_without_seat = dataclasses.replace(TICKET, seat=None)
        assert proxy.book(SEAT, ticket_without_seat) == TICKET
        assert proxy.seats() == {SEAT: State.TAKEN}
        with pytest.raises(SoldOut, match="only 3 seats left") as raised:
            proxy.book(SEAT, TICKET)
        assert raised.value.seats == 3
        with pytest.raises(SoldOut) as raised:
            proxy.fail()
        assert "KeyError: 'the cause'" in str(raised.value.__cause__)

    async def book() -> None:
        async with aio.proxy_for(Booking)(cluster.address) as proxy:
            assert await proxy.echo(SEAT) == ("Seat", SEAT)
            with pytest.raises(SoldOut):
                await proxy.book(SEAT, TICKET)

    asyncio.run(book())


@pytest.mark.filterwarnings("ignore::concoord.exception.ConcoordWarning")
def test_worker_creates_only_classes_that_its_modules_import(
    concoord_cluster_of_bookings: Cluster,
) -> None:
    @dataclasses.dataclass
    class Local:
        value: int

    with concoord.proxy_for(Booking)(concoord_cluster_of_bookings.address) as proxy:
        # `concoord._host.worker` has imported this class, but the hosted module has not.
        name, back = proxy.echo(Parameter("a", 1, None, ""))
        assert name == "Row"
        assert type(back) is Parameter
        assert proxy.echo(Local(3))[0] == "Record"


def test_program_without_the_class_gets_stand_ins(
    concoord_cluster_of_bookings: Cluster, tmp_path: Path
) -> None:
    cluster = concoord_cluster_of_bookings
    with concoord.proxy_for(Booking)(cluster.address) as proxy:
        proxy.book(dataclasses.replace(SEAT, category=Category.CHEAP), TICKET)
    program = """
        import sys, concoord
        with concoord.connect(sys.argv[1]) as booking:
            [*_, (seat, state)] = booking.seats().items()
            print(seat, seat.place.row, state.name)
            try:
                booking.fail()
            except ValueError as error:
                print(error.name, error.seats)
            assert "booking" not in sys.modules
    """
    done = subprocess.run(
        [sys.executable, "-c", textwrap.dedent(program), cluster.address],
        cwd=tmp_path,
        capture_output=True,
        text=True,
    )
    assert done.stderr == ""
    assert done.stdout.splitlines() == [
        "Seat(place=Place(coach=3, row=14), category=<Category.CHEAP: 1>) 14 TAKEN",
        "SoldOut 0",
    ]


def test_built_in_objects_store_user_defined_types(concoord_cluster_of_bookings: Cluster) -> None:
    address = concoord_cluster_of_bookings.address
    with Map(address, name="m") as kept, Queue(address, name="q") as queue:
        kept.put(SEAT, TICKET)
        assert kept.get(Seat(Place(3, 14), Category.DEAR)) == TICKET
        assert kept.get((3, 14)) is None
        kept.put(Place(1, 2), State.FREE)
        kept.put(Category.DEAR, "dear")
        assert kept.get((1, 2)) is State.FREE
        assert kept.get(2) == "dear"
        with pytest.raises(TypeError, match="unhashable type: 'Person'"):
            kept.put(Person(name="Bob"), 1)
        queue.put(TICKET)
        assert queue.get() == TICKET
    with PriorityQueue(address, name="p") as queue:
        for name in ["Cy", "Ann", "Bob"]:
            queue.put(Ticket(name=name))
        assert [queue.get().name for _ in range(3)] == ["Ann", "Bob", "Cy"]


@pytest.fixture(scope="module")
def concoord_cluster_of_bookings():
    with Cluster(1, booking.Booking) as cluster:
        yield cluster
