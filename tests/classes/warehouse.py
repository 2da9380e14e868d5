"""Classes for the tests of `db.batch()`."""

import concoord
from concoord.exception import BlockingReturn


class Shelf:
    def __init__(self):
        self.items = []

    def put(self, item):
        if item == "bad":
            raise ValueError(item)
        self.items.append(item)
        return len(self.items)

    def length(self):
        return len(self.items)

    def itself(self):
        return self

    def measure(self, data):
        return len(data)

    def wait(self, _concoord_command):
        raise BlockingReturn

    @concoord.atomic
    def stock(self, name, code):
        return concoord.create(concoord.get(Product, name), code)

    @concoord.readonly
    def count(self):
        return len(self.items)


class Book:
    shelf = "main"

    def __init__(self):
        self.lost = None
        self.flags = []

    def flag(self):
        self.flags.append("lost")

    def lose(self):
        self.lost = "today"

    @concoord.readonly
    def lost_since(self):
        return self.lost

    @property
    def loss(self):
        return self.lost

    def __getitem__(self, name):
        return vars(self)[name]

    def __str__(self):
        return f"lost {self.lost}"


class Product:
    by_code = concoord.Index("code", unique=True)

    def __init__(self, code):
        self.code = code
        self.sales = 0

    def sell(self):
        self.sales += 1
        return self.sales
