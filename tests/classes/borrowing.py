"""Hosted classes whose attributes and items have instances and containers."""

import collections.abc
import copy
import dataclasses

import attrs
import numpy as np
import pydantic

import concoord


@dataclasses.dataclass
class Loan:
    days: int
    notes: list = dataclasses.field(default_factory=list)

    def extend(self, days):
        self.days += days


@attrs.define
class Fine:
    days: int


class Hold(pydantic.BaseModel):
    days: int


@concoord.atomic
class Book:
    def __init__(self):
        self.loan = Loan(3)
        self.fine = Fine(3)
        self.hold = Hold(days=3)
        self.past = {"ada": [Loan(1)]}
        self.ratings = np.zeros(2)

    def put(self, name, value):
        setattr(self, name, value)

    @concoord.readonly
    def current(self):
        return self.loan


@concoord.atomic
class Reader:
    """Uses other objects in its methods."""

    by_days = concoord.Index("loan.days")

    def __init__(self):
        self.loan = Loan(0)
        self.ratings = None

    def assign(self, book, attribute):
        getattr(concoord.get(Book, book), attribute).days = 9

    def keep(self, book):
        self.loan = concoord.get(Book, book).loan
        self.ratings = concoord.get(Book, book).ratings

    def change_kept(self):
        self.loan.days += 1
        self.loan.notes.append("renewed")
        self.ratings += 1
        return type(self.loan) is Loan

    @concoord.readonly
    def look(self, book):
        return concoord.get(Book, book).loan

    def use_tags(self, name, action):
        ACTIONS[action](concoord.get(Tags, name))

    def use_shelf(self, name, action):
        ACTIONS[action](concoord.get(Shelf, name))

    def copy_list_of(self, book):
        value = concoord.get(Book, book), [concoord.get(Book, book)]
        return copy.deepcopy(value) == value

    def use_list(self, name):
        return use_list(concoord.get(WishList, name))

    def describe_list(self):
        wishes = concoord.get(WishList)
        was_true = bool(wishes)
        wishes.add("Emma").add("Ulysses")
        return was_true, str(wishes), wishes.titles

    def raise_limit(self, name):
        concoord.get(WishList, name).limit += 5

    @concoord.readonly
    def loop_over_list(self, name):
        return list(concoord.get(WishList, name))

    @concoord.readonly
    def loop_over_pages(self):
        return list(concoord.get(Pages)), list(reversed(concoord.get(Pages)))

    def keep_list(self, name):
        self.wishes = concoord.get(WishList, name)
        return self.wishes

    def use_kept_list(self, reader, name):
        returned = concoord.get(Reader, reader).keep_list(name)
        return returned == concoord.get(Reader, reader).wishes == concoord.get(WishList, name)

    def add_tag(self, name):
        concoord.get(Tags, name)["tea"] += ["ada"]


@concoord.atomic
class Tags(dict):
    @concoord.readonly
    def names(self, key):
        return self[key]


class Rows(list):
    pass


@concoord.atomic
class Shelf(collections.UserDict):
    """Its methods are written in Python, and a loop yields its values."""

    def __iter__(self):
        return iter(self.data.values())

    def values(self):
        return list(self.data.values())


@concoord.atomic
@dataclasses.dataclass
class WishList:
    titles: list = dataclasses.field(default_factory=list)
    limit: int = 10

    def add(self, title):
        self.titles.append(title)
        return self

    def __call__(self, title):
        return title in self.titles

    def __iter__(self):
        return reversed(self.titles)

    def __next__(self):
        return self.titles.pop()

    @concoord.readonly
    def __getitem__(self, index):
        return self.titles[index]

    @concoord.readonly
    def __len__(self):
        return len(self.titles)

    def __str__(self):
        return " and ".join(self.titles)


class Pages(collections.abc.Sequence):
    @concoord.readonly
    def __getitem__(self, index):
        return "ab"[index]

    @concoord.readonly
    def __len__(self):
        return 2


def use_list(wishes):
    """Use an empty `WishList`, or any kind of proxy of one."""
    was_true = bool(wishes)
    is_chained = wishes.add("Emma").add("Ulysses") is wishes
    seen = bool(wishes), str(wishes), f"{wishes}", list(wishes), wishes("Emma")
    return was_true, is_chained, seen, next(wishes), wishes.titles


def extend_variable(tags):
    names = tags["tea"]
    names += ["ada"]


ACTIONS = {
    "[]": lambda it: it["tea"].append("ada"),
    "get": lambda it: it.get("tea").append("ada"),
    "setdefault": lambda it: it.setdefault("tea", []).append("ada"),
    "values": lambda it: next(iter(it.values())).append("ada"),
    "items": lambda it: next(iter(it.items()))[1].append("ada"),
    "variable": extend_variable,
    "loop": lambda it: next(iter(it)).append("ada"),
}
"""In plain Python, each of these changes the item `tea` of a mapping."""
