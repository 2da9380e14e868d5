"""The accounts. Replicas host one object for each."""

from datetime import datetime, timezone
from typing import Annotated
from uuid import UUID

from pydantic import BaseModel, Field

import concoord

RETRY_SECONDS = 24 * 3600

Name = Annotated[str, Field(pattern=r"^[a-z0-9-]{1,64}$")]


class Opening(BaseModel):
    owner: str = Field(max_length=200)
    cents: int = Field(ge=0)


class Summary(BaseModel):
    name: str
    owner: str
    cents: int


class Transfer(BaseModel):
    to: Name
    cents: int = Field(gt=0)


class Receipt(BaseModel):
    transfer: Transfer
    time: datetime


class UnknownAccountError(Exception):
    """No account has this name."""


class ConflictError(Exception):
    """The state of the account does not allow the request."""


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

    @concoord.atomic
    def transfer(self, key: UUID, transfer: Transfer) -> Receipt:
        """Pay another account. A repeated call with the same key returns the first receipt."""
        if key not in self.receipts:
            self.cents -= transfer.cents
            if self.cents < 0:
                raise ConflictError("the balance is too low")
            concoord.get(Account, transfer.to).receive(transfer.cents)
            self.receipts[key] = Receipt(transfer=transfer, time=datetime.now(timezone.utc))
            concoord.call_later(RETRY_SECONDS, "_forget", key)
        if self.receipts[key].transfer != transfer:
            raise ConflictError("the key belongs to another transfer")
        return self.receipts[key]

    def receive(self, cents: int) -> None:
        self.cents = self.summary().cents + cents

    def _forget(self, key: UUID) -> None:
        del self.receipts[key]
