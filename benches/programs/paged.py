"""The classes for the load `pages` of the benchmark `costs`: customers and their orders."""

import dataclasses
import datetime
from decimal import Decimal

import concoord

PAGE = 20


@dataclasses.dataclass
class Line:
    """One product of an order."""

    product: str
    count: int
    price: Decimal


@dataclasses.dataclass
class Summary:
    """What a page shows of an order."""

    number: int
    placed: datetime.date
    total: Decimal
    products: int


class Order:
    """An order with five lines. An index lists the orders of each customer."""

    __concoord_explicit__ = True
    by_customer = concoord.Index("customer", "number")

    def __init__(self, customer: str, number: int) -> None:
        """Start with typical values."""
        self.customer, self.number, self.placed = customer, number, datetime.date.today()
        self.lines = [Line(f"product-{n}", n, Decimal("19.90")) for n in range(1, 6)]
        self.total = sum((it.price * it.count for it in self.lines), Decimal())

    @concoord.readonly
    def summary(self) -> Summary:
        """Return the summary that a page shows for this order."""
        return Summary(self.number, self.placed, self.total, len(self.lines))


class Customer:
    """A customer, who has exactly enough orders to fill one page."""

    __concoord_needs__ = (Order,)

    @concoord.atomic
    def create_all(self, start: int, stop: int) -> None:
        """Create the orders of the customers with these numbers."""
        for customer in map(str, range(start, stop)):
            for number in range(PAGE):
                concoord.create(concoord.get(Order, f"{customer}-{number}"), customer, number)

    @concoord.readonly
    def page(self) -> list[Summary]:
        """Return the newest orders."""
        name = concoord.object_name()
        rows = concoord.find(Order.by_customer, name, reverse=True, limit=PAGE, call="summary")
        if len(rows) != PAGE:
            raise LookupError(name)
        return [row.result for row in rows]
