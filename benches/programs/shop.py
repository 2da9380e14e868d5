"""Two classes with the same methods: one with an integer, and one like those of a real service."""

import dataclasses
import datetime
from decimal import Decimal

import pydantic

import concoord


class Customer(pydantic.BaseModel):
    """The customer of an order."""

    name: str
    email: str


@dataclasses.dataclass
class Line:
    """One product of an order."""

    product: str
    count: int
    price: Decimal


class Account:
    """Has one integer."""

    def __init__(self) -> None:
        """Start with nothing."""
        self.total = 0

    def add(self, amount: int) -> None:
        """Change this object."""
        self.total += amount

    @concoord.atomic
    def move(self, to: str, amount: int) -> None:
        """Change this object and another one."""
        concoord.get(type(self), to).add(amount)
        self.total -= amount

    @concoord.atomic
    def create_all(self, start: int, stop: int) -> None:
        """Create the objects with these numbers."""
        for name in range(start, stop):
            concoord.get(type(self), str(name)).add(1000)


class Order(Account):
    """Has a model, a `Decimal`, a date and five lines."""

    def __init__(self) -> None:
        """Start with typical values."""
        self.customer = Customer(name="A. Customer", email="customer@example.com")
        self.total, self.placed = Decimal("99.50"), datetime.date.today()
        self.lines = [Line(f"product-{n}", n, Decimal("19.90")) for n in range(1, 6)]
