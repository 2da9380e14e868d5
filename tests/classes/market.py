"""Hosted classes that also use attributes, properties, operators and generators."""

import collections
import dataclasses
import functools
import heapq
import itertools

import concoord


@dataclasses.dataclass
class Address:
    lines: list[str]


class Cart:
    """Its `session` and `close` would clash with the members of a `proxy_for` proxy."""

    CURRENCY = "EUR"
    by_owner = concoord.Index("name")

    def __init__(self, name=None):
        self.name = name
        self.session = 7
        self.items = []
        self.notes = {"gifts": [{"wrapped"}], "to": (Address(["Elm Street"]),)}
        self.numbers = iter(range(10**9))
        self.round = functools.partial(round, ndigits=1)
        self.shortcut = self.audit
        self._secret = "hidden"

    def add(self, item):
        self.items.append(item)
        return self

    def close(self):
        return "closed"

    @property
    @concoord.readonly
    def total(self):
        return len(self.items)

    @property
    def ticket(self):
        self.session += 1
        return self.session

    @classmethod
    def currency(cls):
        return cls.CURRENCY

    def take_all(self):  # concoord: ignore
        while self.items:
            yield self.items.pop()

    @concoord.atomic
    def take_until(self, bad):  # concoord: ignore
        while self.items:
            if (item := self.items.pop()) == bad:
                raise ValueError(bad)
            yield item

    @concoord.atomic
    def shouted(self):
        return (it.upper() for it in self.items)

    @concoord.readonly
    def endless(self, size):
        return itertools.repeat("x" * size)

    @concoord.readonly
    def stored_numbers(self):
        return self.numbers

    def next_number(self):
        return next(self.numbers)

    @concoord.readonly
    def echo(self, value):
        return value

    @concoord.readonly
    def views(self):
        return {"keys": self.notes.keys()}

    @concoord.internal
    def audit(self):
        return "internal"

    @concoord.internal
    def __delitem__(self, index):
        del self.items[index]

    @concoord.unrecorded
    def __setitem__(self, index, item):
        self.items[index] = item

    def __getitem__(self, index):
        return self.items[index]

    def __iter__(self):
        return reversed(self.items)

    @concoord.readonly
    def __len__(self):
        return len(self.items)

    def __iadd__(self, items):
        self.items += items
        return self

    def __rmul__(self, times):
        return times * self.items

    def __str__(self):
        return " and ".join(self.items)


class Stock(dict):
    """A subclass of `dict` without methods of its own, so all its methods are written in C."""


class Plain:
    pass


class Lookup:
    def __getitem__(self, key):
        return None


class Shelf:
    def __init__(self):
        self.books = ["a", "b"]

    def __iter__(self):
        return iter(self.books)

    @concoord.readonly
    def __len__(self):
        return len(self.books)

    @concoord.readonly
    def __getitem__(self, index):
        return self.books[index]


class Dynamic:
    def __getattr__(self, name):
        if not name.startswith("say_"):
            raise AttributeError(name)
        return name[4:]


class Clerk:
    """Uses the attributes and operators of other objects, through `concoord.get`."""

    @concoord.atomic
    def use(self, name):
        cart = concoord.get(Cart, name)
        stock = concoord.get(Stock, name)
        cart += ["tea", "milk"]
        del cart[0]
        stock.update((it, 1) for it in cart)
        stock["jam"] = 2
        return cart.total, cart.items, list(cart), list(stock.keys()), bool(cart), str(cart)

    @concoord.atomic
    def attempt(self, what):
        """Return the result or the error, which replicas of all releases must agree on."""
        cart = concoord.get(Cart, "tried")
        actions = {
            "attribute": lambda: cart.items,
            "change": lambda: cart.items.append(1),
            "field": lambda: setattr(cart.notes["to"][0], "lines", []),
            "operator": lambda: 2 * cart,
            "assignment": lambda: cart.__setitem__(0, 1),
            "method in C": lambda: concoord.get(Stock).clear(),
            "iterable": lambda: isinstance(cart, collections.abc.Iterable),
            "number": lambda: concoord.get(Cart, 7).close(),
            "encode": lambda: len(concoord.encode(collections.deque())) > 0,
        }
        try:
            return actions[what]()
        except (AttributeError, TypeError) as error:
            return f"{type(error).__name__}: {error}"

    @concoord.readonly
    def owned_by(self, owner):
        cart = concoord.one(Cart.by_owner, owner)
        return None if cart is None else cart.name

    @concoord.readonly
    def ticket(self, name):
        return concoord.get(Cart, name).ticket

    @concoord.readonly
    def books(self):
        return list(concoord.get(Shelf)), list(reversed(concoord.get(Shelf)))

    @concoord.atomic
    def keep(self, name):
        """Store the copy of an attribute."""
        self.kept = concoord.get(Cart, name).notes

    @concoord.atomic
    def drop(self):
        self.kept = None
        raise KeyError

    @concoord.readonly
    def describe(self, value):
        return type(value).__name__

    @concoord.atomic
    def keep_items(self, name):
        self.copied = concoord.get(Cart, name).items

    def add_to_copy(self, item):
        self.copied.append(item)
        return self.copied

    @concoord.atomic
    def pop_from_copy(self, name):
        return heapq.heappop(concoord.get(Cart, name).items)

    @concoord.atomic
    def count_atomically(self):
        return self.count_plainly()

    def count_plainly(self):
        self.count = self.counted() + 1
        return collections.deque([self.count])

    @concoord.readonly
    def counted(self):
        return getattr(self, "count", 0)

    def recent(self):
        return collections.deque([1])

    def keys(self):
        return {"a": 1}.keys()

    def lazy(self):
        return (it for it in "ab")

    def fail(self):
        raise ValueError(collections.deque([1]))
