"""The loads on indexes and items. Each client compares all answers with its own model.

The data is bounded, but names and keys keep changing, so a leak in deletions shows as growth.
"""

from __future__ import annotations

import random

from assortment import Diary, Product
from long.loads.clients import repeated
from long.loads.threads import Threads, require

import concoord
from concoord.exception import DuplicateError

PRODUCTS, SHELVES, PRICES = 1000, 10, 500
ITEMS = 2000
PAGE = 20
TURNS_PER_AUDIT = 500


class Searches:
    """Creates, changes and removes products, and finds them by a unique and a compound index."""

    def __init__(self, threads: Threads, address: str, rate: float) -> None:
        """Start the client."""
        self._threads, self._session = threads, concoord.Session(address)
        self._draw = random.Random(2)
        self._model: dict[str, tuple[int, int, int]] = {}
        threads.start(self._run, rate)

    def finish(self) -> None:
        """Compare both indexes and all products."""
        self._audit()
        self._session.close()

    def _run(self, rate: float) -> None:
        for turn in self._threads.paced(rate):
            is_new = turn % 3 or not self._model
            self._write(str(turn) if is_new else self._draw.choice(list(self._model)))
            if len(self._model) > PRODUCTS:
                name = self._draw.choice(list(self._model))
                repeated(concoord.remove, self._product(name))
                del self._model[name]
            self._search(self._draw.randrange(SHELVES), self._draw.randrange(PRICES))
            if turn % TURNS_PER_AUDIT == 0:
                self._audit()

    def _write(self, name: str) -> None:
        values = tuple(map(self._draw.randrange, (10 * PRODUCTS, SHELVES, PRICES)))
        code = values[0]
        owner = next((other for other, it in self._model.items() if it[0] == code), name)
        try:
            if name in self._model:
                repeated(self._product(name).change, *values)
            else:
                repeated(concoord.create, self._product(name), *values)
        except DuplicateError:
            require(owner != name, f"the free code {code} was refused")
            self._threads.count("refused duplicates")
        else:
            require(owner == name, f"{name} has got the code of {owner}")
            self._model[name] = values
        found = [(it.name, it.result) for it in self._find(Product.by_code, code, call="read")]
        require(found == [(owner, self._model[owner])], f"the code of {owner} finds {found}")

    def _search(self, shelf: int, least: int) -> None:
        expected = [it for it in self._by_shelf() if (shelf, least) <= it[0] < (shelf, PRICES)]
        rows = self._find(Product.by_shelf, shelf, start=least, limit=PAGE)
        if rows:
            rows += self._find(Product.by_shelf, shelf, after=rows[-1].cursor, limit=PAGE)
        found = [(it.key, it.name) for it in rows]
        require(found == expected[: 2 * PAGE], f"two pages have {found} of {expected}")
        count = repeated(self._session.count, Product.by_shelf, shelf, start=least)
        require(count == len(expected), f"{len(expected)} products were counted as {count}")
        self._threads.count("searches")

    def _audit(self) -> None:
        found = [(it.result, it.name) for it in self._find(Product.by_code, call="read")]
        expected = sorted((values, name) for name, values in self._model.items())
        require(found == expected, f"the products differ in {set(found) ^ set(expected)}")
        found = [(it.key, it.name) for it in self._find(Product.by_shelf)]
        require(found == self._by_shelf(), "the index by_shelf differs from the products")

    def _by_shelf(self) -> list[tuple[tuple[int, int], str]]:
        return sorted((values[1:], name) for name, values in self._model.items())

    def _find(self, *args: object, **kwargs: object) -> list[concoord.Row]:
        def find() -> list[concoord.Row]:
            return list(self._session.find(*args, **kwargs))

        return repeated(find)

    def _product(self, name: str) -> Product:
        return repeated(concoord.proxy_for(Product), session=self._session, name=name)


class Items:
    """Inserts and deletes items of a `SortedDict`, and reads pages of it at the followers."""

    def __init__(self, threads: Threads, address: str, name: str, rate: float) -> None:
        """Start the client."""
        self._threads, self._session = threads, concoord.Session(address, reads="followers")
        self._diary = concoord.proxy_for(Diary)(session=self._session, name=name)
        self._model: dict[int, str] = {}
        threads.start(self._run, rate)

    def finish(self) -> None:
        """Compare all items."""
        self._compare(0, ITEMS + 1)
        self._session.close()

    def _run(self, rate: float) -> None:
        draw = random.Random(3)
        for turn in self._threads.paced(rate):
            key, text = draw.getrandbits(62), draw.randbytes(50).hex()
            deleted = draw.choice(list(self._model)) if len(self._model) == ITEMS else None
            length = repeated(self._diary.write, key, text, deleted)
            self._model[key] = text
            self._model.pop(deleted, None)
            require(length == len(self._model), f"{len(self._model)} items have length {length}")
            self._compare(deleted if deleted and turn % 2 else key, PAGE)
            if turn % TURNS_PER_AUDIT == 0:
                self._compare(0, ITEMS + 1)
            self._threads.count("items")

    def _compare(self, start: int, limit: int) -> None:
        found = repeated(self._diary.page, start, limit)
        expected = sorted(it for it in self._model.items() if it[0] >= start)[:limit]
        require(found == expected, f"the page from {start} differs in {set(found) ^ set(expected)}")
