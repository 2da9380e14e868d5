"""Written by `concoord object -o accounts.Account --aio`. Do not edit it."""
# fmt: off
# ruff: noqa
# mypy: disable-error-code="override"
# pyright: standard, reportSelfClsParameterName=false, reportArgumentType=false
# pyright: reportIncompatibleMethodOverride=false, reportIncompatibleVariableOverride=false

from accounts import Opening
from accounts import Receipt
from accounts import Summary
from accounts import Transfer
from typing import Any
from uuid import UUID
import concoord
import concoord.aio

class Account(concoord.Proxy):
    def __init__(
        self,
        bootstrap: str = '',
        timeout: concoord.Duration = 60,
        name: str = '',
        session: concoord.Session | None = None,
    ) -> None: ...

    def __concoordinit__(self) -> None: ...

    def open(self, opening: Opening) -> Summary: ...

    def summary(self) -> Summary: ...

    def check(self, key: UUID, transfer: Transfer) -> Receipt | None: ...

    def transfer(self, key: UUID, transfer: Transfer) -> Receipt: ...

    def receive(self, transfer: Transfer) -> None: ...

class AsyncAccount(concoord.aio.Proxy):
    def __init__(
        self,
        bootstrap: str = '',
        timeout: concoord.Duration = 60,
        name: str = '',
        session: concoord.Session | concoord.aio.Proxy | None = None,
    ) -> None: ...

    async def __concoordinit__(self) -> None: ...

    async def open(self, opening: Opening) -> Summary: ...

    async def summary(self) -> Summary: ...

    async def check(self, key: UUID, transfer: Transfer) -> Receipt | None: ...

    async def transfer(self, key: UUID, transfer: Transfer) -> Receipt: ...

    async def receive(self, transfer: Transfer) -> None: ...
