"""Hosted classes whose attributes a search reads with `fields=`."""

import collections
import dataclasses
import datetime
import logging
from typing import ClassVar

import concoord

LOADS = []
"""Has an item for each receipt that this process has loaded from its record."""


@dataclasses.dataclass
class Amount:
    cents: int
    notes: dict = dataclasses.field(default_factory=dict)


class Card:
    """An ordinary instance, which can't be sent."""

    def __init__(self):
        self.number = "4111"


class Buyer:
    def touch(self):
        pass


class Receipt:
    CURRENCY = "EUR"
    by_buyer = concoord.Index("buyer", "data.cents", references=Buyer)
    by_tag = concoord.Index(concoord.each("tags"))

    def __init__(self, buyer, cents, tags=()):
        self.buyer = buyer
        self.data = Amount(cents, {"gift": cents > 100})
        self.tags = list(tags)
        self.lines = concoord.SortedDict({1: "tea"})
        self._secret = "hidden"
        vars(self)["pin"] = 1234

    def __setstate__(self, state):
        LOADS.append(None)  # concoord: ignore
        vars(self).update(state)

    @property
    def pin(self):
        return "****"

    def set(self, **values):
        vars(self).update(values)

    def keep_card(self):
        self.card = Card()
        self.mixed = {"open": 1, "card": Card()}

    def keep_ordered(self):
        self.ordered = collections.OrderedDict(key=1)
        self.ordered.unsent = "only in the record"

    @concoord.readonly
    def cents(self):
        return self.data.cents


class Slotted:
    __slots__ = ("_hidden", "left", "unset")

    def __init__(self):
        self.left = 1
        self._hidden = 2

    def touch(self):
        pass


def _stamp(loan):
    loan.stamped = True


class Loan:
    """Has defaults, and sets no attribute by a computed name."""

    RATE = 2
    kind: ClassVar[str] = "book"
    log: ClassVar = logging.getLogger("loans")
    shelf = "main"

    def __init__(self, days=1):
        self.days = days
        self.due = datetime.date(2030, 1, 31)
        self.notes = concoord.SortedDict({1: "a"})

    def move(self):
        self.shelf = "cellar"

    def flag(self):
        self.flagged = True
        _stamp(self)

    def keep(self, value):
        self.kept = value

    def keep_card(self):
        self.kept = Card()

    def keep_text(self, size):
        self.kept = "x" * size

    def keep_file_name(self):
        self.kept = "\udcff"


class Masked:
    def __init__(self):
        self.password = "secret"

    def __getattribute__(self, name):
        return "****" if name == "password" else object.__getattribute__(self, name)


class Auditor:
    """Searches in methods."""

    __concoord_needs__ = Receipt, Buyer, Slotted, Masked, Loan

    @concoord.readonly
    def find(self, cls, *values, **options):
        return concoord.find(globals()[cls], *values, **options)

    @concoord.readonly
    def count(self, cls, **options):
        return concoord.count(globals()[cls], **options)

    @concoord.readonly
    def tags(self, **options):
        return concoord.distinct(Receipt.by_tag, **options)

    @concoord.readonly
    def tagged(self, stop, repeats=1):
        return concoord.count(Receipt.by_tag, concoord.any_of([*range(stop)] * repeats))

    @concoord.readonly
    def bought_by(self, buyer, **options):
        return concoord.find(Receipt.by_buyer, buyer, **options)

    @concoord.readonly
    def fields(self, name):
        return concoord.fields(concoord.get(Receipt, name))

    @concoord.readonly
    def name(self, name):
        return concoord.object_name(concoord.get(Receipt, name))

    @concoord.readonly
    def loads(self):
        return len(LOADS)

    @concoord.atomic
    def change_copies(self):
        for row in concoord.find(Receipt, fields=["tags", "data"]):
            row.fields["tags"].append("changed")
            row.fields["data"].cents = 0
        concoord.fields(concoord.get(Receipt, "r1"))["tags"].clear()

    @concoord.atomic
    def create_large(self, count, size):
        for number in range(count):
            concoord.get(Receipt, number, buyer=None, cents=number).set(scan=bytes(size))

    @concoord.atomic
    def lend_card(self, name):
        concoord.get(Loan, name).keep_card()

    def find_plainly(self):  # concoord: ignore
        return concoord.find(Receipt)
