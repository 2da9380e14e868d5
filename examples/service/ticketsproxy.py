"""Written by `concoord object -o tickets.Login -o tickets.Order -o tickets.Show -o tickets.User --aio`. Do not edit it."""
# fmt: off
# ruff: noqa
# mypy: disable-error-code="override"
# pyright: standard, reportSelfClsParameterName=false, reportArgumentType=false
# pyright: reportIncompatibleMethodOverride=false, reportIncompatibleVariableOverride=false

from __future__ import annotations

from typing import TYPE_CHECKING

import concoord
import concoord.aio

if TYPE_CHECKING:
    from tickets import Message
    from tickets import Offer
    from tickets import Ticket
    from typing import Any


class Login(concoord.Proxy):
    __slots__ = ()
    _class = "tickets.Login"
    _reads = {"user"}

    def __concoordinit__(self, owner: str) -> None:
        return self._call("__concoordinit__", owner)

    def __concoordcreate__(self, owner: str) -> bool:
        return self._call("__concoordcreate__", owner)

    def user(self) -> str | None:
        return self._call("user")


class AsyncLogin(concoord.aio.Proxy):
    __slots__ = ()
    _class = "tickets.Login"
    _reads = {"user"}

    def __concoordinit__(self, owner: str) -> None:
        return self._call("__concoordinit__", owner)

    def __concoordcreate__(self, owner: str) -> bool:
        return self._call("__concoordcreate__", owner)

    def user(self) -> str | None:
        return self._call("user")


class Order(concoord.Proxy):
    __slots__ = ()
    _class = "tickets.Order"
    _reads = {"read"}

    def __concoordinit__(self, ticket: Ticket) -> None:
        return self._call("__concoordinit__", ticket)

    def __concoordcreate__(self, ticket: Ticket) -> bool:
        return self._call("__concoordcreate__", ticket)

    def read(self) -> Ticket:
        return self._call("read")

    def mark_paid(self) -> None:
        return self._call("mark_paid")


class AsyncOrder(concoord.aio.Proxy):
    __slots__ = ()
    _class = "tickets.Order"
    _reads = {"read"}

    def __concoordinit__(self, ticket: Ticket) -> None:
        return self._call("__concoordinit__", ticket)

    def __concoordcreate__(self, ticket: Ticket) -> bool:
        return self._call("__concoordcreate__", ticket)

    def read(self) -> Ticket:
        return self._call("read")

    def mark_paid(self) -> None:
        return self._call("mark_paid")


class Show(concoord.Proxy):
    __slots__ = ()
    _class = "tickets.Show"
    _reads = {"taken", "chat"}

    def __concoordinit__(self, offer: Offer) -> None:
        return self._call("__concoordinit__", offer)

    def __concoordcreate__(self, offer: Offer) -> bool:
        return self._call("__concoordcreate__", offer)

    def hold(self, seat: int, user: str) -> None:
        return self._call("hold", seat, user)

    def buy(self, seat: int, user: str) -> Ticket:
        return self._call("buy", seat, user)

    def taken(self, start: int) -> list[int]:
        return self._call("taken", start)

    def say(self, user: str, text: str) -> None:
        return self._call("say", user, text)

    def chat(self, before: int | None = None) -> list[Message]:
        return self._call("chat", before)


class AsyncShow(concoord.aio.Proxy):
    __slots__ = ()
    _class = "tickets.Show"
    _reads = {"taken", "chat"}

    def __concoordinit__(self, offer: Offer) -> None:
        return self._call("__concoordinit__", offer)

    def __concoordcreate__(self, offer: Offer) -> bool:
        return self._call("__concoordcreate__", offer)

    def hold(self, seat: int, user: str) -> None:
        return self._call("hold", seat, user)

    def buy(self, seat: int, user: str) -> Ticket:
        return self._call("buy", seat, user)

    def taken(self, start: int) -> list[int]:
        return self._call("taken", start)

    def say(self, user: str, text: str) -> None:
        return self._call("say", user, text)

    def chat(self, before: int | None = None) -> list[Message]:
        return self._call("chat", before)


class User(concoord.Proxy):
    __slots__ = ()
    _class = "tickets.User"
    _reads = {"password"}

    def __concoordinit__(self, email: str, salt: bytes, digest: bytes) -> None:
        return self._call("__concoordinit__", email, salt, digest)

    def __concoordcreate__(self, email: str, salt: bytes, digest: bytes) -> bool:
        return self._call("__concoordcreate__", email, salt, digest)

    def password(self) -> tuple[bytes, bytes]:
        return self._call("password")


class AsyncUser(concoord.aio.Proxy):
    __slots__ = ()
    _class = "tickets.User"
    _reads = {"password"}

    def __concoordinit__(self, email: str, salt: bytes, digest: bytes) -> None:
        return self._call("__concoordinit__", email, salt, digest)

    def __concoordcreate__(self, email: str, salt: bytes, digest: bytes) -> bool:
        return self._call("__concoordcreate__", email, salt, digest)

    def password(self) -> tuple[bytes, bytes]:
        return self._call("password")
