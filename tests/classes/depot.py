"""A hosted class that uses everything on which replicas of two releases could disagree."""

from __future__ import annotations

import collections
import dataclasses
import datetime
import decimal
import enum
import hashlib
import random
import uuid
from typing import NamedTuple

import concoord
from concoord.exception import BlockingReturn
from concoord.threadingobject.dcondition import DCondition


class Size(enum.Enum):
    SMALL = "s"
    LARGE = "l"


class Care(enum.IntFlag):
    DRY = 1
    COLD = 2


class Shelf(NamedTuple):
    aisle: int
    level: int


@dataclasses.dataclass(frozen=True, slots=True)
class Parcel:
    id: uuid.UUID
    label: str
    size: Size
    shelf: Shelf
    received: datetime.datetime


@dataclasses.dataclass(slots=True)
class Account:
    fees: decimal.Decimal
    parcels: int = 0


@dataclasses.dataclass
class Reminder:
    note: str
    care: Care
    day: datetime.date


class UnknownParcelError(LookupError):
    pass


class Depot:
    def __init__(self):
        self.parcels = {}
        # The hashes of UUIDs and numbers are the same in all versions of Python.
        self.ids = set()
        self.shelves = set()
        self.labels = set()
        self.sizes = frozenset(Size)
        self.account = Account(decimal.Decimal("0.00"))
        self.shipped = collections.deque(maxlen=20)
        self.reminded = []
        self.couriers = []
        self.lost_sessions = 0
        self.dice = random.Random(7)
        self.gate = DCondition()

    def receive(self, label):
        shelf = Shelf(random.randrange(100), self.dice.randrange(100))
        now = datetime.datetime.now(datetime.UTC)
        parcel = Parcel(uuid.uuid4(), label, random.choice(list(Size)), shelf, now)
        self.parcels[parcel.id] = parcel
        self.ids.add(parcel.id)
        self.shelves.add(shelf)
        self.labels.add(label)
        self.account.fees += decimal.Decimal("1.10")
        self.account.parcels += 1
        return parcel

    def ship(self):
        """Remove a parcel. Which one depends on the order of a set."""
        parcel = self.parcels.pop(self.ids.pop())
        self.shelves.discard(parcel.shelf)
        self.labels.discard(parcel.label)
        self.shipped.append(parcel)
        return parcel

    def find(self, parcel):
        if parcel.id not in self.parcels:
            raise UnknownParcelError(parcel.id)
        return self.parcels[parcel.id] == parcel

    def remind(self, seconds, note):
        reminder = Reminder(note, Care.DRY | Care.COLD, datetime.date.today())
        concoord.call_later(seconds, "_reminded", reminder)

    def _reminded(self, reminder):
        # A timer has its own random numbers.
        self.reminded.append((reminder, uuid.uuid1(), datetime.datetime.now()))
        self.call_courier(reminder.note)

    def await_call(self, _concoord_command):
        self.couriers.append(_concoord_command)
        raise BlockingReturn

    def remind_and_wait(self, seconds, note, _concoord_command):
        del self.reminded[:-5]
        self.remind(seconds, note)
        self.await_call(_concoord_command)

    def call_courier(self, note):
        """End the oldest waiting call. Return whether there was one."""
        return bool(self.couriers) and concoord.wake(self.couriers.pop(0), note)

    def enter_gate(self, _concoord_command):
        return self.gate.acquire(_concoord_command)

    def leave_gate(self, _concoord_command):
        self.gate.release(_concoord_command)

    def checksum(self):
        """Hash the state with the order of its sets. Replicas compare it, since it is logged."""
        state = [value for value in vars(self).values() if value not in (self.dice, self.gate)]
        return hashlib.sha256(repr([state, self.dice.getstate()]).encode()).hexdigest()

    @concoord.readonly
    def contents(self):
        """Return the state, with the queues and the generator as simpler values."""
        return {
            **vars(self),
            "shipped": list(self.shipped),
            "couriers": [(*each.client, each.command) for each in self.couriers],
            # The sessions of the readers end, too.
            "lost_sessions": self.lost_sessions > 0,
            "dice": sum(self.dice.getstate()[1]),
            "gate": (self.gate.lock.holder is not None, len(self.gate.lock.queue)),
        }

    def __concoord_lost__(self, session):
        self.lost_sessions += 1
        self.couriers = [each for each in self.couriers if each.client.session != session]
