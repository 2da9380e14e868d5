"""A class as users write it, with its own data types and exceptions."""

from __future__ import annotations

import dataclasses
import enum
import functools
import typing


class Category(enum.IntEnum):
    CHEAP = 1
    DEAR = 2


class State(enum.Enum):
    FREE = "free"
    TAKEN = object()


class Extras(enum.Flag):
    MEAL = 1
    WINDOW = 2


class Place(typing.NamedTuple):
    coach: int
    row: int


@dataclasses.dataclass(frozen=True)
class Seat:
    place: Place
    category: Category = Category.CHEAP


@dataclasses.dataclass(kw_only=True, slots=True)
class Person:
    name: str
    friends: list[str] = dataclasses.field(default_factory=list)


@dataclasses.dataclass(order=True)
class Ticket(Person):
    """A dataclass that inherits, nests other types, and has more attributes than fields."""

    seat: Seat | None = None
    extras: Extras = Extras.MEAL | Extras.WINDOW
    note: str = dataclasses.field(default="", compare=False)
    made: int = dataclasses.field(init=False)

    def __post_init__(self) -> None:
        self.made = 7
        self.label = f"{self.name}!"

    @functools.cached_property  # concoord: ignore
    def long(self) -> str:
        return self.label * 2


class BookingError(ValueError):
    pass


class SoldOut(BookingError):  # noqa: N818 - as users write it
    def __init__(self, category: Category, *, seats: int) -> None:
        super().__init__(f"only {seats} seats left")
        self.category, self.seats = category, seats


class Booking:
    def __init__(self) -> None:
        self.taken: dict[Seat, Ticket] = {}

    def book(self, seat: Seat, ticket: Ticket) -> Ticket:
        assert type(seat) is Seat
        assert type(ticket) is Ticket
        if seat in self.taken:
            raise SoldOut(seat.category, seats=3)
        ticket.seat = seat
        self.taken[seat] = ticket
        return ticket

    def seats(self) -> dict[Seat, State]:
        return dict.fromkeys(self.taken, State.TAKEN)

    def echo(self, value: object) -> tuple[str, object]:
        return type(value).__name__, value

    def fail(self) -> None:
        try:
            raise KeyError("the cause")
        except KeyError as error:
            raise SoldOut(Category.DEAR, seats=0) from error
