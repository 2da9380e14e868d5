"""The accounts. Replicas host one object for each."""

from datetime import datetime, timezone
from typing import Annotated
from uuid import UUID

from pydantic import BaseModel, Field

import concoord

RETRY_SECONDS = 24 * 3600

Name = Annotated[str, Field(pattern=r"^[a-z0-9-]{1,64}$")]
Cents = Annotated[int, Field(strict=True, ge=0, le=10**12)]


class Opening(BaseModel):
    owner: str = Field(max_length=200)
    cents: Cents


class Summary(BaseModel):
    name: str
    owner: str
    cents: int


class Transfer(BaseModel):
    to: Name
    cents: Annotated[Cents, Field(gt=0)]


class Receipt(BaseModel):
    transfer: Transfer
    time: datetime


class UnknownAccountError(Exception):
    """No account has this name."""


class ConflictError(Exception):
    """The accounts do not allow the request."""


class Account:
    def __init__(self) -> None:
        self.opening: Opening | None = None
        self.cents = 0
        self.receipts: dict[UUID, Receipt] = {}

    def open(self, opening: Opening) -> Summary:
        """Open the account. A repeated call changes nothing."""
        if self.opening is None:
            self.opening, self.cents = opening, opening.cents
        elif self.opening != opening:
            raise ConflictError("the name is taken")
        return self.summary()

    @concoord.readonly
    def summary(self) -> Summary:
        name = concoord.object_name()
        if self.opening is None:
            raise UnknownAccountError(f"there is no account {name}")
        return Summary(name=name, owner=self.opening.owner, cents=self.cents)

    @concoord.readonly
    def check(self, key: UUID, transfer: Transfer) -> Receipt | None:
        """Return the receipt if the transfer was paid already. Raise if it can't be paid."""
        if receipt := self.receipts.get(key):
            if receipt.transfer != transfer:
                raise ConflictError("the key belongs to another transfer")
            return receipt
        payer, payee = self.summary(), concoord.get(Account, transfer.to).summary()
        if payer.name == payee.name:
            raise ConflictError("an account can't pay itself")
        if payer.cents < transfer.cents:
            raise ConflictError("the balance is too low")
        return None

    @concoord.atomic
    def transfer(self, key: UUID, transfer: Transfer) -> Receipt:
        """Pay another account. A repeated call with the same key returns the first receipt."""
        if receipt := self.check(key, transfer):
            return receipt
        self.cents -= transfer.cents
        concoord.get(Account, transfer.to).receive(transfer)
        self.receipts[key] = Receipt(transfer=transfer, time=datetime.now(timezone.utc))
        concoord.call_later(RETRY_SECONDS, "_forget", key)
        return self.receipts[key]

    def receive(self, transfer: Transfer) -> None:
        self.cents = self.summary().cents + transfer.cents

    def _forget(self, key: UUID) -> None:
        del self.receipts[key]
