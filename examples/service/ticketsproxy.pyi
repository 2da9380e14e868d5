"""Written by `concoord object -o tickets.Login -o tickets.Order -o tickets.Show -o tickets.User --aio`. Do not edit it."""
# fmt: off
# ruff: noqa
# mypy: disable-error-code="override"
# pyright: standard, reportSelfClsParameterName=false, reportArgumentType=false
# pyright: reportIncompatibleMethodOverride=false, reportIncompatibleVariableOverride=false

from tickets import Message
from tickets import Offer
from tickets import Ticket
from typing import Any
import concoord
import concoord.aio

class Login(concoord.Proxy):
    def __init__(
        self,
        bootstrap: str = '',
        timeout: concoord.Duration = 60,
        name: str = '',
        session: concoord.Session | None = None,
    ) -> None: ...

    def __concoordinit__(self, owner: str) -> None: ...

    def __concoordcreate__(self, owner: str) -> bool: ...

    def user(self) -> str | None: ...

class AsyncLogin(concoord.aio.Proxy):
    def __init__(
        self,
        bootstrap: str = '',
        timeout: concoord.Duration = 60,
        name: str = '',
        session: concoord.Session | concoord.aio.Proxy | None = None,
    ) -> None: ...

    async def __concoordinit__(self, owner: str) -> None: ...

    async def __concoordcreate__(self, owner: str) -> bool: ...

    async def user(self) -> str | None: ...

class Order(concoord.Proxy):
    def __init__(
        self,
        bootstrap: str = '',
        timeout: concoord.Duration = 60,
        name: str = '',
        session: concoord.Session | None = None,
    ) -> None: ...

    def __concoordinit__(self, ticket: Ticket) -> None: ...

    def __concoordcreate__(self, ticket: Ticket) -> bool: ...

    def read(self) -> Ticket: ...

    def mark_paid(self) -> None: ...

class AsyncOrder(concoord.aio.Proxy):
    def __init__(
        self,
        bootstrap: str = '',
        timeout: concoord.Duration = 60,
        name: str = '',
        session: concoord.Session | concoord.aio.Proxy | None = None,
    ) -> None: ...

    async def __concoordinit__(self, ticket: Ticket) -> None: ...

    async def __concoordcreate__(self, ticket: Ticket) -> bool: ...

    async def read(self) -> Ticket: ...

    async def mark_paid(self) -> None: ...

class Show(concoord.Proxy):
    def __init__(
        self,
        bootstrap: str = '',
        timeout: concoord.Duration = 60,
        name: str = '',
        session: concoord.Session | None = None,
    ) -> None: ...

    def __concoordinit__(self, offer: Offer) -> None: ...

    def __concoordcreate__(self, offer: Offer) -> bool: ...

    def hold(self, seat: int, user: str) -> None: ...

    def buy(self, seat: int, user: str) -> Ticket: ...

    def taken(self, start: int) -> list[int]: ...

    def say(self, user: str, text: str) -> None: ...

    def chat(self, before: int | None = None) -> list[Message]: ...

class AsyncShow(concoord.aio.Proxy):
    def __init__(
        self,
        bootstrap: str = '',
        timeout: concoord.Duration = 60,
        name: str = '',
        session: concoord.Session | concoord.aio.Proxy | None = None,
    ) -> None: ...

    async def __concoordinit__(self, offer: Offer) -> None: ...

    async def __concoordcreate__(self, offer: Offer) -> bool: ...

    async def hold(self, seat: int, user: str) -> None: ...

    async def buy(self, seat: int, user: str) -> Ticket: ...

    async def taken(self, start: int) -> list[int]: ...

    async def say(self, user: str, text: str) -> None: ...

    async def chat(self, before: int | None = None) -> list[Message]: ...

class User(concoord.Proxy):
    def __init__(
        self,
        bootstrap: str = '',
        timeout: concoord.Duration = 60,
        name: str = '',
        session: concoord.Session | None = None,
    ) -> None: ...

    def __concoordinit__(self, email: str, salt: bytes, digest: bytes) -> None: ...

    def __concoordcreate__(self, email: str, salt: bytes, digest: bytes) -> bool: ...

    def password(self) -> tuple[bytes, bytes]: ...

class AsyncUser(concoord.aio.Proxy):
    def __init__(
        self,
        bootstrap: str = '',
        timeout: concoord.Duration = 60,
        name: str = '',
        session: concoord.Session | concoord.aio.Proxy | None = None,
    ) -> None: ...

    async def __concoordinit__(self, email: str, salt: bytes, digest: bytes) -> None: ...

    async def __concoordcreate__(self, email: str, salt: bytes, digest: bytes) -> bool: ...

    async def password(self) -> tuple[bytes, bytes]: ...
