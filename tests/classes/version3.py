"""Classes for the rules of cluster version 3."""

import collections
import dataclasses
import datetime
import decimal
import enum
import logging
import uuid
from time import time

import pydantic

import concoord


class Unset:
    pass


MISSING, UNSET = object(), Unset()


class State(str, enum.Enum):  # noqa: UP042
    OPEN = "open"


class Customer(pydantic.BaseModel):
    name: str


class Change(pydantic.BaseModel):
    count: int | pydantic.MISSING = pydantic.MISSING
    price: int | pydantic.MISSING = 1


@dataclasses.dataclass(frozen=True, slots=True)
class Line:
    price: decimal.Decimal


class Fragile:
    def __init__(self):
        self.value = 1

    def __setstate__(self, state):
        raise ValueError("never loads")


class Order:
    NOBODY = object()

    def __init__(self):
        self.marks = [MISSING, self.NOBODY]

    def fill(self):
        self.customer, self.lines = Customer(name="bob"), {State.OPEN: [Line(decimal.Decimal(5))]}
        self.stamp = datetime.datetime.now(datetime.UTC), uuid.uuid4()
        return concoord.call_later(60, "expire", 1, reason="late")

    def expire(self, _days, reason):
        concoord.emit((reason, str(datetime.datetime.now()), time()))

    def cancel(self, number):
        return concoord.cancel_later(number)

    def add(self, name):
        self.marks.append(Fragile() if name == "fragile" else UNSET)

    @concoord.readonly
    def known(self, marks=None):
        return [it in (MISSING, self.NOBODY, UNSET) for it in marks or self.marks]

    @concoord.atomic
    def ask(self, name, method, *arguments):
        return getattr(concoord.get(Order, name), method)(*arguments or [self.marks])

    def complain(self, text):
        logging.getLogger("shop").warning("fine")
        logging.error(text)
        raise ValueError(text)

    def swap(self, change):
        before, self.change = getattr(self, "change", Change()), change
        return before

    def expire_at(self, when):
        concoord.call_at(when, "expire", 1, "due")

    def mark(self):
        return self.marks[0]

    def unsendable(self):
        return collections.UserDict(a=1)

    def __concoord_migrate__(self):
        self.timer = concoord.call_later(5, "fill")

    def migrated_timer(self):
        return self.timer


class Invoice(Order):
    pass
