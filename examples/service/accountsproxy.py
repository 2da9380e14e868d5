"""Written by `concoord object -o accounts.Account --aio`. Do not edit it."""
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
    from accounts import Opening
    from accounts import Receipt
    from accounts import Summary
    from accounts import Transfer
    from typing import Any
    from uuid import UUID


class Account(concoord.Proxy):
    __slots__ = ()
    _class = "accounts.Account"

    def __concoordinit__(self) -> None:
        return self._call("__concoordinit__")

    def open(self, opening: Opening) -> Summary:
        """Open the account. A repeated call changes nothing."""
        return self._call("open", opening)

    def summary(self) -> Summary:
        return self._call("summary")

    def check(self, key: UUID, transfer: Transfer) -> Receipt | None:
        """Return the receipt if the transfer was paid already. Raise if it can't be paid."""
        return self._call("check", key, transfer)

    def transfer(self, key: UUID, transfer: Transfer) -> Receipt:
        """Pay another account. A repeated call with the same key returns the first receipt."""
        return self._call("transfer", key, transfer)

    def receive(self, transfer: Transfer) -> None:
        return self._call("receive", transfer)


class AsyncAccount(concoord.aio.Proxy):
    __slots__ = ()
    _class = "accounts.Account"

    def __concoordinit__(self) -> None:
        return self._call("__concoordinit__")

    def open(self, opening: Opening) -> Summary:
        """Open the account. A repeated call changes nothing."""
        return self._call("open", opening)

    def summary(self) -> Summary:
        return self._call("summary")

    def check(self, key: UUID, transfer: Transfer) -> Receipt | None:
        """Return the receipt if the transfer was paid already. Raise if it can't be paid."""
        return self._call("check", key, transfer)

    def transfer(self, key: UUID, transfer: Transfer) -> Receipt:
        """Pay another account. A repeated call with the same key returns the first receipt."""
        return self._call("transfer", key, transfer)

    def receive(self, transfer: Transfer) -> None:
        return self._call("receive", transfer)
