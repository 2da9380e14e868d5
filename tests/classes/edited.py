"""Classes whose objects the tests of `concoord.edit` correct."""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import enum
import uuid
from typing import Any

import concoord

DEFAULT_LIMITS = {"daily": {"cents": 100}}


class Status(enum.Enum):
    OPEN = "open"
    PAID = "paid"


@dataclasses.dataclass(frozen=True)
class Price:
    cents: int
    currency: str = "EUR"


class Customer:
    __concoord_explicit__ = True


@concoord.recorded
class Invoice:
    __concoord_explicit__ = True

    by_number = concoord.Index("number", unique=True)
    by_cents = concoord.Index("price.cents")
    by_customer = concoord.Index("customer", references=Customer)

    def __init__(self, number: int, customer: str | None = None) -> None:
        self.number = number
        self.customer = customer
        self.price = Price(500)
        self.status = Status.OPEN
        self.note = "new"
        self.tags = {"b", "a"}
        self.known: Any = None
        self.rate = decimal.Decimal("0.19")
        self.weight = 1.5
        self.is_sent = False
        self.due = datetime.date(2030, 1, 31)
        self.sent_at = datetime.datetime(2030, 1, 1, tzinfo=datetime.UTC)
        self.id = uuid.UUID(int=1)
        self.lines = concoord.SortedDict({"tea": {"count": 1}})
        self._secret = "hidden"

    def remember(self, prices: dict[str, int]) -> None:
        self.known = prices.keys()  # can't be pickled

    def renumber(self, number: int) -> None:
        self.number = number

    def fail(self) -> None:
        raise ZeroDivisionError

    @concoord.readonly
    def secret(self) -> str:
        return self._secret

    @concoord.readonly
    def all_lines(self) -> tuple[int, dict[str, Any]]:
        return len(self.lines), dict(self.lines)

    @concoord.atomic
    def edit_other(self, name: str) -> None:
        concoord.edit(concoord.get(Invoice, name), {"note": "from a method"})


@concoord.unrecorded
class Login:
    def __init__(self, password: str = "") -> None:
        self.password = password


class Settings:
    def __init__(self, owner: str = "") -> None:
        self.owner = owner
        self.limits = DEFAULT_LIMITS

    @concoord.readonly
    def defaults(self) -> dict[str, dict[str, int]]:
        return DEFAULT_LIMITS
