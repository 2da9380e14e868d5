"""The data of a ticket shop, and the rules that change it."""

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Literal
from uuid import uuid4

from pydantic import BaseModel, Field

import concoord


class SeatError(Exception):
    """The user can't have this seat."""


class Offer(BaseModel):
    seats: int = Field(gt=0, le=100_000)
    cents: int = Field(gt=0, le=10**9)


class Ticket(BaseModel):
    order: str
    user: str
    show: str
    seat: int
    cents: int
    created: datetime = Field(default_factory=lambda: datetime.now(UTC))
    status: Literal["unpaid", "paid"] = "unpaid"


class Message(BaseModel):
    number: int
    user: str
    text: str


class User:
    __concoord_explicit__ = True
    by_email = concoord.Index("email", unique=True)

    def __init__(self, email: str, salt: bytes, digest: bytes) -> None:
        self.email, self.salt, self.digest = email, salt, digest

    @concoord.readonly
    def password(self) -> tuple[bytes, bytes]:
        return self.salt, self.digest


class Login:
    __concoord_explicit__ = True

    def __init__(self, owner: str) -> None:
        self.owner = owner
        concoord.call_later("30d", "_expire")

    @concoord.readonly
    def user(self) -> str | None:
        return self.owner if concoord.exists(concoord.get(User, self.owner)) else None

    def _expire(self) -> None:
        concoord.remove_self()


class Order:
    __concoord_explicit__ = True
    by_user = concoord.Index("ticket.user", "ticket.created")
    by_status = concoord.Index("ticket.status", "ticket.created")
    by_show = concoord.Index("ticket.show", "ticket.status", "ticket.cents")

    def __init__(self, ticket: Ticket) -> None:
        self.ticket = ticket

    @concoord.readonly
    def read(self) -> Ticket:
        return self.ticket

    def mark_paid(self) -> None:
        self.ticket.status = "paid"


@dataclass
class Hold:
    user: str
    timer: int
    order: str | None = None


class Show:
    __concoord_explicit__ = True
    __concoord_needs__ = (User, Login, Order)

    def __init__(self, offer: Offer) -> None:
        self.offer = offer
        self.holds = concoord.SortedDict[int, Hold]()
        self.messages = concoord.SortedDict[int, Message]()

    def hold(self, seat: int, user: str) -> None:
        if not 1 <= seat <= self.offer.seats:
            raise SeatError("there is no such seat")
        if seat not in self.holds:
            self.holds[seat] = Hold(user, concoord.call_later("10m", "_release", seat))
            concoord.emit({"taken": seat})
        elif self.holds[seat].user != user:
            raise SeatError("the seat is taken")

    def _release(self, seat: int) -> None:
        del self.holds[seat]
        concoord.emit({"free": seat})

    @concoord.atomic
    def buy(self, seat: int, user: str) -> Ticket:
        hold = self.holds.get(seat)
        if hold is None or hold.user != user:
            raise SeatError("hold the seat first")
        if hold.order is None:
            concoord.cancel_later(hold.timer)
            hold.order, show, cents = uuid4().hex, concoord.object_name(), self.offer.cents
            ticket = Ticket(order=hold.order, user=user, show=show, seat=seat, cents=cents)
            concoord.create(concoord.get(Order, hold.order), ticket)
            concoord.start_job("payments", "pay", hold.order, id=hold.order)
        return concoord.get(Order, hold.order).read()

    @concoord.readonly
    def taken(self, start: int) -> list[int]:
        return self.holds.keys(start=start, limit=500)

    def say(self, user: str, text: str) -> None:
        number = len(self.messages)
        self.messages[number] = Message(number=number, user=user, text=text)
        concoord.emit({"message": number})

    @concoord.readonly
    def chat(self, before: int | None = None) -> list[Message]:
        return self.messages.values(stop=before, reverse=True, limit=20)
