"""A hosted class with all that cluster version 3 adds to its table."""

import datetime as dt
import enum
import uuid
from decimal import Decimal

import concoord


class Size(enum.Enum):
    SMALL = 1


NOON = dt.datetime(2024, 2, 29, 12, 0, 1, 2, dt.timezone(dt.timedelta(hours=2)))
KEYS = [
    *(float("-inf"), -(2**70), Decimal("-1.5"), 0, 0.1, 7, "", "a\0\1", "grün", b"\0\xff"),
    *(Size.SMALL, NOON.date(), NOON.replace(tzinfo=None), NOON, NOON.time(), NOON.timetz()),
    *(dt.timedelta(days=-1), uuid.UUID(int=5), (), (1, ("a",))),
]
"""Keys of each kind, in their order."""


class Shelf:
    by_key = concoord.Index("room", "key", unique=True)

    def __init__(self):
        self.room = self.key = None
        self.items = concoord.SortedDict()

    def place(self, room, key):
        self.room, self.key = room, key

    def put(self, key, value):
        self.items[key] = value

    def fill(self, mebibytes):
        self.items.update((it, "x" * (1 << 20)) for it in range(mebibytes))

    def put_at(self, time, key, value):
        concoord.call_at(time, "put", key, value)

    def fail_later(self):
        concoord.call_later(0, "put", None, "no key")

    def blocked(self):
        pass

    @concoord.readonly
    def get(self, key):
        return self.items.get(key)

    @concoord.readonly
    def keys(self):
        return list(self.items)
