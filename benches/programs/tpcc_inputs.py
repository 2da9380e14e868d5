"""The first rows and the transactions of `tpcc`. Equal seeds give both systems equal inputs."""

import random
from collections.abc import Iterator

from tpcc_rules import DISTRICTS, Wanted

SYLLABLES = "BAR", "OUGHT", "ABLE", "PRI", "PRES", "ESE", "ANTI", "CALLY", "ATION", "EING"
MIX = {"new_order": 45, "payment": 43, "order_status": 4, "delivery": 4, "stock_level": 4}
START = 1_700_000_000

# The constants C of NURand. Those for names must differ by 65 to 119, but not by 96 or 112.
LOADED_NAMES, WANTED_NAMES, CUSTOMERS, ITEMS = 40, 140, 700, 5000


class Inputs:
    """A source of inputs. `shrink` divides the numbers of items, customers and orders."""

    def __init__(self, warehouses: int, shrink: int, seed: int = 0) -> None:
        """Derive the sizes."""
        self._rng = random.Random(seed)  # noqa: S311 - no secrets
        self._int = self._rng.randint
        self.warehouses = range(1, warehouses + 1)
        self.items, self.customers, self.names = 100_000 // shrink, 3000 // shrink, 1000 // shrink

    def tables(self) -> Iterator[tuple[str, tuple[int, ...], list[tuple]]]:
        """Yield a table's name, a warehouse or district as a key, and the rows that it has."""
        items, customers = range(1, self.items + 1), range(1, self.customers + 1)
        yield "items", (), [self._item(n) for n in items]
        for w in self.warehouses:
            yield "warehouses", (w,), [self._office(len(DISTRICTS))]
            yield "stock", (w,), [self._stock(n) for n in items]
            for d in DISTRICTS:
                yield "districts", (w, d), [(*self._office(1), self.customers + 1)]
                yield "customers", (w, d), [self._customer(n) for n in customers]
                paid = [(w, d, n, START, 1000, self._text(12, 24)) for n in customers]
                yield "history", (w, d), paid
                yield from ((table, (w, d), rows) for table, rows in self._orders(w).items())

    def transaction(self, now: int) -> tuple[str, int, int, tuple]:
        """Return the name of a transaction, its warehouse, its district and its arguments."""
        [kind] = self._rng.choices(list(MIX), list(MIX.values()))
        w, d = self._rng.choice(self.warehouses), self._rng.choice(DISTRICTS)
        if kind == "new_order":
            args = self._customer_number(), self._wanted(w), now
        elif kind == "payment":
            home = (
                (w, d)
                if self._rng.random() < 0.85
                else (self._other(w), self._rng.choice(DISTRICTS))
            )
            args = (*home, self._number_or_name()), self._int(100, 500_000), now
        elif kind == "order_status":
            args = (self._number_or_name(),)
        elif kind == "delivery":
            args = self._int(1, 10), now
        else:
            args = (self._int(10, 20),)
        return kind, w, d, args

    def _wanted(self, w: int) -> list[Wanted]:
        items = [self._nurand(8191, ITEMS, 1, self.items) for _ in range(self._int(5, 15))]
        if self._rng.random() < 0.01:
            items[-1] = self.items + 1
        return [
            (w if self._rng.random() < 0.99 else self._other(w), it, self._int(1, 10))
            for it in items
        ]

    def _nurand(self, spread: int, constant: int, least: int, most: int) -> int:
        skewed = self._int(0, spread) | self._int(least, most)
        return (skewed + constant) % (most - least + 1) + least

    def _other(self, w: int) -> int:
        return self._rng.choice([it for it in self.warehouses if it != w] or [w])

    def _customer_number(self) -> int:
        return self._nurand(1023, CUSTOMERS, 1, self.customers)

    def _number_or_name(self) -> int | str:
        return self._name(WANTED_NAMES) if self._rng.random() < 0.6 else self._customer_number()

    def _name(self, constant: int) -> str:
        return _last_name(self._nurand(255, constant, 0, self.names - 1))

    def _text(self, least: int, most: int) -> str:
        return self._rng.randbytes(most // 2 + 1).hex()[: self._int(least, most)]

    def _data(self) -> str:
        text = self._text(26, 50)
        return text if self._rng.random() < 0.9 else f"{text[:9]}ORIGINAL{text[17:]}"

    def _item(self, n: int) -> tuple:
        image, price = self._int(1, 10_000), self._int(100, 10_000)
        return n, image, self._text(14, 24), price, self._data()

    def _stock(self, n: int) -> tuple:
        return n, self._int(10, 100), 0, 0, 0, self._text(240, 240), self._data()

    def _office(self, districts: int) -> tuple:
        paid = districts * self.customers * 1000
        return self._text(6, 10), self._text(41, 71), self._int(0, 2000), paid

    def _customer(self, n: int) -> tuple:
        last = _last_name(n - 1) if n <= self.names else self._name(LOADED_NAMES)
        person = self._text(8, 16), last, self._text(59, 89), START
        terms = "GC" if self._rng.random() < 0.9 else "BC", 5_000_000, self._int(0, 5000)
        return n, *person, *terms, -1000, 1000, 1, 0, self._text(300, 500)

    def _orders(self, w: int) -> dict[str, list[tuple]]:
        orders, lines, undelivered = [], [], []
        customers = self._rng.sample(range(1, self.customers + 1), self.customers)
        for n, customer in enumerate(customers, 1):
            is_new, count = 10 * n > 7 * self.customers, self._int(5, 15)
            carrier, delivered = (None, None) if is_new else (self._int(1, 10), START)
            orders.append((n, customer, START, carrier, count, True))
            if is_new:
                undelivered.append((n,))
            for place in range(1, count + 1):
                item, amount = self._int(1, self.items), is_new * self._int(1, 999_999)
                lines.append((n, place, w, item, 5, amount, self._text(24, 24), delivered))
        return {"orders": orders, "lines": lines, "undelivered": undelivered}


def _last_name(number: int) -> str:
    return "".join(SYLLABLES[int(digit)] for digit in f"{number:03}")
