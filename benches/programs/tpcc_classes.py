"""The five transactions of `tpcc` as hosted classes. Clients call a `District`."""

import dataclasses
import itertools
from typing import Any

from tpcc_rules import DISTRICTS, RECENT_ORDERS, Item, Line, Order, Stock, Wanted, Who, bill, total

import concoord
from concoord import SortedDict


def get(cls: type, *key: int) -> Any:
    """Return an object by its numbers. Customer 7 of district 3 of warehouse 1 is `1-3-7`."""
    return concoord.get(cls, "-".join(map(str, key)))


def find_customer(w: int, d: int, customer: int | str) -> "Customer":
    """Return a customer by number, or the middle one of those with a last name."""
    if isinstance(customer, int):
        return get(Customer, w, d, customer)
    rows = concoord.find(Customer.by_name, w, d, customer)
    return concoord.get(Customer, rows[(len(rows) - 1) // 2].name)


@dataclasses.dataclass
class Customer:
    """A customer of one district."""

    __concoord_explicit__ = True
    by_name = concoord.Index("w", "d", "last", "first")

    w: int
    d: int
    number: int
    first: str
    last: str
    address: str
    since: int
    credit: str
    credit_limit: int
    discount: int
    balance: int
    paid: int
    payments: int
    deliveries: int
    data: str

    @concoord.readonly
    def terms(self) -> tuple[str, str, int]:
        """Return what a new order needs."""
        return self.last, self.credit, self.discount

    @concoord.readonly
    def account(self) -> tuple[int, str, str, int]:
        """Return the number, the name and the balance."""
        return self.number, self.first, self.last, self.balance

    def pay(self, w: int, d: int, amount: int) -> tuple:
        """Book a payment at a district. With bad credit, also note it."""
        self.balance -= amount
        self.paid += amount
        self.payments += 1
        notes = ""
        if self.credit == "BC":
            self.data = f"{self.number} {self.d} {self.w} {d} {w} {amount} {self.data}"[:500]
            notes = self.data[:200]
        person = self.number, self.first, self.last, self.address, self.since
        return *person, self.credit, self.credit_limit, self.discount, self.balance, notes

    def charge(self, amount: int) -> None:
        """Book a delivery."""
        self.balance += amount
        self.deliveries += 1


class Warehouse:
    """Has the stock."""

    __concoord_explicit__ = True

    def __init__(self, w: int, name: str, address: str, tax: int, paid: int) -> None:
        """Start without stock."""
        self.w, self.name, self.address, self.tax, self.paid = w, name, address, tax, paid
        self.stock = SortedDict[int, Stock]()

    def take(self, wanted: list[Wanted], buyer: int) -> list[Stock]:
        """Take items for a warehouse. Return the stock of each afterwards."""
        stocks = []
        for _, item, quantity in wanted:
            self.stock[item] = stock = self.stock[item].without(quantity, buyer != self.w)
            stocks.append(stock)
        return stocks

    def receive(self, amount: int) -> tuple[str, str]:
        """Book a payment."""
        self.paid += amount
        return self.name, self.address

    @concoord.readonly
    def tax_rate(self) -> int:
        """Return the tax."""
        return self.tax

    @concoord.readonly
    def income(self) -> int:
        """Return the sum of all payments."""
        return self.paid

    @concoord.readonly
    def count_low(self, items: list[int], threshold: int) -> int:
        """Count the items with less stock."""
        return sum(self.stock[it].quantity < threshold for it in items)

    def load(self, rows: list[tuple]) -> None:
        """Add first stock."""
        self.stock.update((n, Stock(*row)) for n, *row in rows)


class District:
    """Has the orders and the payments."""

    __concoord_explicit__ = True

    def __init__(self, w: int, d: int, row: tuple[str, str, int, int, int]) -> None:
        """Start without orders."""
        self.w, self.d = w, d
        self.name, self.address, self.tax, self.paid, self.next_order = row
        self.orders = SortedDict[int, Order]()
        self.lines = SortedDict[int, tuple[Line, ...]]()
        self.undelivered = SortedDict[int, None]()
        self.latest_order_of = SortedDict[int, int]()
        self.history = SortedDict[int, tuple]()

    @concoord.atomic
    def new_order(self, customer: int, wanted: list[Wanted], now: int) -> tuple:
        """Enter an order. An unknown item undoes it, after the work for the others."""
        items = get(Company).look_up([item for _, item, _ in wanted])
        known, stocks = [it for it in wanted if it[1] in items], []
        for supplier, group in itertools.groupby(known, lambda it: it[0]):
            stocks += get(Warehouse, supplier).take(list(group), self.w)
        lines, shown = bill(self.d, known, items, stocks)
        last, credit, discount = get(Customer, self.w, self.d, customer).terms()
        tax = self.tax + get(Warehouse, self.w).tax_rate()
        number, is_local = self.next_order, all(it.supplier == self.w for it in lines)
        self.next_order += 1
        self.orders[number] = Order(customer, now, None, len(wanted), is_local)
        self.lines[number] = tuple(lines)
        self.undelivered[number] = None
        self.latest_order_of[customer] = number
        if known != wanted:
            raise LookupError("unknown item")
        return number, last, credit, discount, tax, total(lines, discount, tax), shown

    @concoord.atomic
    def payment(self, who: Who, amount: int, now: int) -> tuple:
        """Take a payment from a customer of any district."""
        customer = find_customer(*who).pay(self.w, self.d, amount)
        name, address = get(Warehouse, self.w).receive(amount)
        self.paid += amount
        self.history[len(self.history)] = (
            *who[:2],
            customer[0],
            now,
            amount,
            f"{name}    {self.name}",
        )
        return address, self.address, customer

    @concoord.readonly
    def order_status(self, customer: int | str) -> tuple:
        """Return the latest order of a customer."""
        account = find_customer(self.w, self.d, customer).account()
        number = self.latest_order_of[account[0]]
        order, lines = self.orders[number], [tuple(it) for it in self.lines[number]]
        return account, number, order.entered, order.carrier, lines

    @concoord.atomic
    def delivery(self, carrier: int, now: int) -> list[int | None]:
        """Deliver the oldest new order of each district of this warehouse."""
        return [get(District, self.w, d).deliver_oldest(carrier, now) for d in DISTRICTS]

    @concoord.atomic
    def deliver_oldest(self, carrier: int, now: int) -> int | None:
        """Return the number of the order, if there is one."""
        if not self.undelivered:
            return None
        number, _ = self.undelivered.popitem(last=False)
        order, lines = self.orders[number], self.lines[number]
        self.orders[number] = order._replace(carrier=carrier)
        self.lines[number] = tuple(it._replace(delivered=now) for it in lines)
        get(Customer, self.w, self.d, order.customer).charge(sum(it.amount for it in lines))
        return number

    @concoord.readonly
    def stock_level(self, threshold: int) -> int:
        """Count the recently ordered items with less stock."""
        recent = self.lines.values(reverse=True, limit=RECENT_ORDERS)
        items = {line.item for lines in recent for line in lines}
        return get(Warehouse, self.w).count_low(sorted(items), threshold)

    @concoord.readonly
    def audit(self) -> tuple:
        """Return the fields of an `Audit`."""
        orders = [(n, it.customer, it.line_count) for n, it in self.orders.items()]
        counters = get(Warehouse, self.w).income(), self.paid, self.next_order
        return *counters, sum(map(len, self.lines.values())), orders, list(self.undelivered)

    def load(self, table: str, rows: list[tuple]) -> None:
        """Add first rows."""
        if table == "history":
            self.history.update(enumerate(rows, len(self.history)))
        elif table == "orders":
            self.orders.update((n, Order(*row)) for n, *row in rows)
            self.latest_order_of.update((customer, n) for n, customer, *_ in rows)
        elif table == "lines":
            for n, group in itertools.groupby(rows, lambda it: it[0]):
                self.lines[n] = *self.lines.get(n, ()), *(Line(*it[2:]) for it in group)
        else:
            self.undelivered.update((n, None) for (n,) in rows)


class Company:
    """Has the catalog."""

    __concoord_needs__ = Warehouse, District, Customer

    def __init__(self) -> None:
        """Start without items."""
        self.items = SortedDict[int, Item]()

    @concoord.readonly
    def look_up(self, numbers: list[int]) -> dict[int, Item]:
        """Return the items that exist."""
        return {n: item for n in numbers if (item := self.items.get(n))}

    @concoord.atomic
    def load(self, table: str, key: tuple[int, ...], rows: list[tuple]) -> None:
        """Add first rows to the objects that they belong to."""
        if table == "items":
            self.items.update((n, Item(*row)) for n, *row in rows)
        elif table == "warehouses":
            concoord.create(get(Warehouse, *key), *key, *rows[0])
        elif table == "stock":
            get(Warehouse, *key).load(rows)
        elif table == "districts":
            concoord.create(get(District, *key), *key, rows[0])
        elif table == "customers":
            for row in rows:
                concoord.create(get(Customer, *key, row[0]), *key, *row)
        else:
            get(District, *key).load(table, rows)
