"""A class with shared values, caches and items, whose methods do what an edit should do."""

from __future__ import annotations

import collections
import copy
import dataclasses
import datetime
import decimal
import enum
import functools
from typing import NamedTuple

import concoord

LIMITS = {"daily": {"cents": 100}, "hours": [9, 17]}


class Level(enum.Enum):
    BASIC = "basic"
    GOLD = "gold"


@dataclasses.dataclass
class Seat:
    row: int


@dataclasses.dataclass(frozen=True)
class Fare:
    amount: decimal.Decimal
    seats: list


class Span(NamedTuple):
    start: datetime.date
    days: int


class Meter:
    """Stores neither its cache nor `scratch`."""

    def __init__(self, owner):
        self.owner = owner
        self.days = 5
        self.scratch = "empty"

    def __getstate__(self):
        return {"owner": self.owner, "days": self.days}

    def __setstate__(self, state):
        vars(self).update(state, scratch="empty")

    @functools.cached_property
    def shown(self):  # concoord: ignore
        return repr(self.days)


class Trip:
    shelf = "main"
    by_rank = concoord.Index("rank")

    def __init__(self, shares_limits):
        self.rank = 1
        self.level = Level.BASIC
        self.weight = 1.5
        self.note = None
        self.tags = {"a"}
        self.best = Seat(1)
        self.seats = [self.best, Seat(2), Seat(3)]
        self.fare = Fare(decimal.Decimal("1.10"), self.seats)
        self.pair = (self.best, "x")
        self.span = Span(datetime.date(2030, 1, 31), 2)
        self.limits = LIMITS if shares_limits else copy.deepcopy(LIMITS)
        self.daily = self.limits["daily"]
        self.queue = collections.deque([1, 2], maxlen=3)
        self.users = collections.OrderedDict({"ann@example.org": True, 7: Level.GOLD})
        self.meter = Meter(self)
        self.rooms = [concoord.SortedDict({0: [1, 2]}), self.seats]
        seat = Seat(4)
        self.messages = concoord.SortedDict({0: "hi", 1: {"seat": seat, "all": [seat]}, 2: (1, 2)})

    def change(self, assigned, deleted):
        for keys, value in assigned:
            _assign(self, keys, value)
        found = [(self.value_at(keys[:-1]), keys[-1]) for keys in deleted]
        for holder, key in sorted(found, key=lambda it: -it[1] if type(it[1]) is int else 0):
            del holder[key]
        vars(self.meter).pop("shown", None)

    def item_types(self, keys):
        """Return the names of the types in a list, a set or the values of a dict, without None."""
        value = self.value_at(keys)
        items = value.values() if isinstance(value, dict) else value
        is_uniform = isinstance(value, (dict, list, set, collections.deque))
        return {type(it).__name__ for it in items if it is not None} if is_uniform else set()

    def value_at(self, keys):
        return functools.reduce(_part, keys, self)

    def places(self):
        """Return for each value its keys, the name of its type, and whether it is an item."""
        found = []
        pending = [((), self)]
        for keys, holder in pending:
            for key in _keys(holder):
                if (value := _part(holder, key)) is not self:
                    is_item = isinstance(holder, (*_MAPPINGS, list, collections.deque))
                    found.append(((*keys, key), type(value).__name__, is_item))
                    pending.append(((*keys, key), value))
        return found

    def describe(self):
        """Return all values with their types. Each further reference to a value has its number."""
        return _described(self, []), self.meter.shown, repr(LIMITS)


_MAPPINGS = dict, concoord.SortedDict


def _keys(holder):
    if isinstance(holder, _MAPPINGS):
        return list(holder)
    if isinstance(holder, (list, tuple, collections.deque)):
        return getattr(holder, "_fields", range(len(holder)))
    if isinstance(holder, (Trip, Meter, Seat, Fare)):
        names = {*vars(holder), *["shelf"] * isinstance(holder, Trip)}
        return sorted(names - {"shown"})
    return []


def _part(holder, key):
    return (
        holder[key] if isinstance(holder, _MAPPINGS) or type(key) is int else getattr(holder, key)
    )


def _assign(trip, keys, value):
    *outer, key = keys
    holder = functools.reduce(_part, outer, trip)
    if isinstance(holder, Fare):
        _assign(trip, outer, dataclasses.replace(holder, **{key: value}))
    elif isinstance(holder, Span):
        _assign(trip, outer, holder._replace(**{key: value}))
    elif isinstance(holder, tuple):
        _assign(trip, outer, (*holder[:key], value, *holder[key + 1 :]))
    elif isinstance(holder, _MAPPINGS) or type(key) is int:
        holder[key] = value
    else:
        setattr(holder, key, value)


def _described(value, seen):
    keys = _keys(value)
    if not isinstance(value, (tuple, Fare)) and (keys or isinstance(value, (list, dict))):
        for number, earlier in enumerate(seen):
            if earlier is value:
                return number
        seen.append(value)
    if not keys:
        return repr(sorted(map(repr, value)) if isinstance(value, set) else value), type(
            value
        ).__name__
    parts = [(key, _described(_part(value, key), seen)) for key in keys]
    return type(value).__name__, getattr(value, "maxlen", None), parts
