"""Accounts, and a ledger of the transfers between them."""

from __future__ import annotations

import concoord

OPENING = 100
"""The first balance of each account."""


class OverdrawnError(Exception):
    """An account lacks the money."""


class OutOfTurnError(Exception):
    """A transfer does not follow the last one, whose number is the argument."""


class Account:
    """A balance."""

    def __init__(self) -> None:
        """Open the account."""
        self.balance = OPENING

    def add(self, amount: int) -> None:
        """Change the balance. It raises after the change, so the caller must undo that."""
        self.balance += amount
        if self.balance < 0:
            raise OverdrawnError

    @concoord.readonly
    def read(self) -> int:
        """Return the balance."""
        return self.balance


class Ledger:
    """Numbers the transfers, so that a lost or repeated one shows at once."""

    def __init__(self) -> None:
        """Begin without transfers."""
        self.last = 0

    def note(self, number: int) -> None:
        """Count a transfer, and publish its number."""
        if number != self.last + 1:
            raise OutOfTurnError(self.last)
        self.last = number
        concoord.emit(number)

    @concoord.atomic
    def transfer(self, number: int, source: str, target: str, amount: int) -> None:
        """Move money."""
        self.note(number)
        concoord.get(Account, target).add(amount)
        concoord.get(Account, source).add(-amount)

    @concoord.readonly
    def read(self, accounts: list[str]) -> tuple[int, list[int]]:
        """Return the number of the last transfer, and all balances."""
        return self.last, [concoord.get(Account, it).read() for it in accounts]
