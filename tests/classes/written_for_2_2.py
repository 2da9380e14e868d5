"""Classes of programs whose results release 2.3 has changed."""

import dataclasses
import datetime
import ssl
import zoneinfo

import concoord


@dataclasses.dataclass
class Event:
    order: int


@dataclasses.dataclass
class Day:
    events: list[Event]


class Journal:
    def __init__(self, first: Event | None = None):
        self.entries = [first] if first else []

    def append(self, event: Event):
        self.entries.append(event)

    def append_day(self, day: Day):
        self.entries.append(day)

    @concoord.readonly
    def all(self):
        return self.entries

    @concoord.readonly
    def attributes(self):
        return list(vars(self.entries[0]))


class Shifts:
    @concoord.readonly
    def hours(self, start, end):
        return (end - start).total_seconds() / 3600

    @concoord.readonly
    def noon(self):
        return datetime.datetime(2026, 10, 24, 12, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin"))


class Cell:
    pass


class Sheet:
    """Its `__iter__` is for its own use, and yields values that can't be sent."""

    def __iter__(self):
        return iter([Cell(), Cell(), Cell()])

    @concoord.readonly
    def __getitem__(self, index):
        return range(3)[index]


class Shelf:
    """Its `__iter__` is not read-only."""

    def __iter__(self):
        return iter(range(3))

    @concoord.readonly
    def __getitem__(self, index):
        return range(3)[index]


class Seat:
    taken = True


class Hall:
    """`concoord check` of release 2.2 passes this class."""

    def __init__(self):
        self.seats = {Seat(), Seat()}

    def clear(self):
        for seat in self.seats:
            seat.taken = False

    def report(self):
        print(f"{self} has {len(self.seats)}")

    def log_request(self):
        print(ssl.RAND_bytes(4))
