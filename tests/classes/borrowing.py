"""Hosted classes whose attributes and items have instances and containers."""

import collections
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
