"""The rows and the arithmetic of `tpcc`, for both systems.

Money is in cents, taxes and discounts are in ten-thousandths, and times are whole seconds.
"""

from typing import NamedTuple

DISTRICTS = range(1, 11)
RECENT_ORDERS = 20
"""The stock level covers so many orders of a district."""

Wanted = tuple[int, int, int]
"""The supplying warehouse, the item and the quantity."""

Who = tuple[int, int, int | str]
"""The warehouse and district of a customer, and the number or the last name."""


class Item(NamedTuple):
    """An entry of the catalog."""

    image: int
    name: str
    price: int
    data: str


class Stock(NamedTuple):
    """What one warehouse has of an item."""

    quantity: int
    sold: int
    orders: int
    remote_orders: int
    labels: str
    """24 characters for each district."""
    data: str

    def without(self, quantity: int, is_remote: bool) -> "Stock":
        """Return the stock after an order. A low one is refilled."""
        left = self.quantity - quantity
        counts = self.sold + quantity, self.orders + 1, self.remote_orders + is_remote
        return Stock(left if left >= 10 else left + 91, *counts, self.labels, self.data)


class Order(NamedTuple):
    """An order without its lines."""

    customer: int
    entered: int
    carrier: int | None
    line_count: int
    is_local: bool


class Line(NamedTuple):
    """One item of an order."""

    supplier: int
    item: int
    quantity: int
    amount: int
    label: str
    delivered: int | None = None


def bill(
    district: int, wanted: list[Wanted], items: dict[int, Item], stocks: list[Stock]
) -> tuple[list[Line], list[tuple]]:
    """Return the lines of a new order, and what the terminal shows of each."""
    lines, shown = [], []
    for (supplier, number, quantity), stock in zip(wanted, stocks, strict=True):
        item, label = items[number], stock.labels[24 * (district - 1) : 24 * district]
        brand = "B" if "ORIGINAL" in item.data and "ORIGINAL" in stock.data else "G"
        lines.append(Line(supplier, number, quantity, quantity * item.price, label))
        shown.append((item.name, stock.quantity, brand, item.price, quantity * item.price))
    return lines, shown


def total(lines: list[Line], discount: int, tax: int) -> int:
    """Return what an order costs."""
    return sum(it.amount for it in lines) * (10_000 - discount) * (10_000 + tax) // 10_000**2
