"""Opens a folder, and measures the calls that `loads/everyday.py` names on its input."""

import dataclasses
import sys
import time
from collections.abc import Callable
from pathlib import Path

import concoord

ORDERS = 2000


@dataclasses.dataclass
class Line:
    """A value that an order stores."""

    product: str
    count: int


@concoord.atomic
class Order:
    """A small object with an index."""

    by_customer = concoord.Index("customer", "day")

    def __init__(self, number: int) -> None:
        """Create an order of one of two customers."""
        self.customer, self.day, self.cents = f"c{number % 2}", number, 100
        self.lines = [Line("tea", count) for count in range(3)]

    def add(self, cents: int) -> None:
        """Raise the price."""
        self.cents += cents

    @concoord.readonly
    def total(self) -> int:
        """Return the price."""
        return self.cents


def calls(db: concoord.Session) -> dict[str, Callable[[], object]]:
    """Create the orders, and return each call by its name."""
    with db.batch():
        for number in range(ORDERS):
            concoord.create(db.get(Order, number), number)
    order = db.get(Order, 0)

    def page(limit: int) -> list[object]:
        return list(db.find(Order.by_customer, "c0", limit=limit, fields=["cents", "lines"]))

    return {
        "read-only method": order.total,
        "attribute": lambda: order.cents,
        "attribute with dataclasses": lambda: order.lines,
        "write": lambda: order.add(1),
        "page of 20 rows": lambda: page(20),
        "page of 1,000 rows": lambda: page(1000),
    }


def serve(folder: str, seconds: float) -> None:
    """For each line of the input, repeat that call, and print its microseconds in all processes."""
    from support.processes import cpu_seconds  # the replica, which imports this file, lacks it

    with concoord.open(folder, Order) as db:
        named = calls(db)
        replica = int(Path(folder, "lock").read_text())

        def spent() -> float:
            return time.process_time() + cpu_seconds([replica])

        for line in sys.stdin:
            call, count = named[line.strip()], 0
            before, end = spent(), time.monotonic() + seconds
            while time.monotonic() < end:
                call()
                count += 1
            print((spent() - before) / count * 1e6, flush=True)
