"""Classes for the tests of what is new in cluster version 4."""

import collections
import datetime
import functools
import os
import random
import secrets
import sys
import threading
import time
import uuid
import zoneinfo

import concoord
from concoord.exception import BlockingReturn

START = 7
BROKEN = "VERSION4_BROKEN"
"""If this environment variable is set, loading a `Fragile` labelled "broken" fails."""

FUNCTIONS = {
    "constant": lambda: 0,
    "nested": lambda: collections.defaultdict(lambda: START),
    "same line": [lambda: "first", lambda: "second"][1],
    "call of a module": lambda: os.fspath("path"),
    "partial": functools.partial(lambda one, *, two=2: one + two, 1),
    "monotonic": time.monotonic,
    "gmtime": time.gmtime,
    "uuid4": uuid.uuid4,
    "urandom": functools.partial(os.urandom, 4),
    "random": random.random,
    "choice": functools.partial(random.choice, "a"),
    "now": datetime.datetime.now,
    "today": datetime.datetime.today,
}


class Keeper:
    def __init__(self):
        self.counts = collections.defaultdict(lambda: START)
        self.clock = time.monotonic
        self.kept = None
        self.items = concoord.SortedDict()

    def count(self, key):
        self.counts[key] += 1
        return self.counts[key]

    @concoord.atomic
    def count_and_fail(self, key):
        self.count(key)
        raise ValueError(key)

    def keep(self, name):
        self.kept = self.items[0] = FUNCTIONS[name]

    def keep_with_defaults(self):
        self.kept = lambda me=self, *, times=2: me.counts["a"] * times

    def keep_closure(self, number):
        self.counts["refers back"] = Box(self)
        self.kept = Box({"private": lambda: number})  # concoord: ignore

    def remind(self):
        concoord.call_later(9, "count", threading.Lock())

    def run(self):
        return repr(self.kept())

    def run_item(self):
        return repr(self.items[0]())


class Box:
    def __init__(self, content):
        self.content = content


class Member:
    by_email = concoord.Index("email", unique=True)

    def __init__(self):
        self.email, self.changes, self.lock = None, [], None

    def spoil(self):
        self.lock = threading.Lock()  # concoord: ignore

    def rename(self, email):
        self.changes.append(email)
        self.email = email

    @concoord.readonly
    def show(self):
        return self.email, self.changes


class OpaqueMember(Member):
    def __getstate__(self):
        return vars(self)


class Visitor:
    """Its snapshot omits `online`, so a loaded object differs from the object that was saved."""

    by_online = concoord.Index("online")
    by_seat = concoord.Index("seat", unique=True)

    def __init__(self):
        self.online, self.seat, self.luggage = False, None, b""

    def __concoord_snapshot__(self):
        return self.seat, self.luggage

    def __concoord_restore__(self, state):
        self.seat, self.luggage = state

    def arrive(self, seat=None, luggage=0):
        self.online, self.seat = True, seat
        self.luggage += bytes(luggage)

    def fail(self):
        raise ValueError

    @concoord.readonly
    def is_online(self):
        return self.online

    @concoord.readonly
    def listed(self):
        rows = concoord.find(Visitor.by_online, call="is_online")
        return [(row.name, row.key[0], row.result) for row in rows if row.name]


def at(hour):
    return datetime.datetime(2027, 1, 15, hour, tzinfo=zoneinfo.ZoneInfo("Test/Town"))


class Diary:
    by_start = concoord.Index("room", "start", unique=True, keep_none=False)

    def __init__(self):
        self.slots = concoord.SortedDict()
        self.nested = concoord.SortedDict()
        self.room, self.start, self.note = "D", None, ""

    def book(self, hour):
        self.slots[at(hour)] = self.nested["D", (at(hour), 1), at(hour + 1)] = hour

    def drain(self):
        both = self.slots, self.nested
        assert all(key in it for it in both for key in it)
        return [str(it.popitem(last=False)[0]) for it in both for _ in range(len(it))]

    def begin(self, hour):
        self.start = at(hour)

    def annotate(self, note):
        self.note = note

    def has_slot(self, hour):
        return at(hour) in self.slots

    @concoord.atomic
    def count_at(self, hour):
        return concoord.count(Diary.by_start, "D", at(hour))

    @concoord.readonly
    def between(self, start, stop):
        """Return the keys of the index and of the mapping in a range of seconds since 1970."""
        start, stop = (datetime.datetime.fromtimestamp(it, datetime.UTC) for it in (start, stop))
        rows = concoord.find(Diary.by_start, "D", start=start, stop=stop)
        keys = [row.key[1] for row in rows], self.slots.keys(start=start, stop=stop)
        return [[it.timestamp() for it in each] for each in keys]

    @concoord.readonly
    def found_again(self):
        rows = concoord.find(Diary.by_start)
        return [[it.name for it in concoord.find(Diary.by_start, *row.key)] for row in rows]


class Dice:
    def draw(self):
        return [secrets.token_hex(8), uuid.uuid4().hex, os.urandom(8), random.random()]

    @concoord.readonly
    def peek(self):
        return secrets.token_hex(8)

    def secret(self):
        return sys.modules["concoord._host.runtime.determinism"].draws.secret

    def draw_after_seed(self):
        random.seed(1)
        return [random.random(), secrets.token_hex(8)]


class Fragile:
    by_label = concoord.Index("label", "rank", unique=True)

    def __init__(self):
        self.label, self.rank = None, (-1.5, "x", 0, b"\0")
        self.items = concoord.SortedDict()

    def __setstate__(self, state):
        if os.environ.get(BROKEN) and state["label"] == "broken":  # concoord: ignore
            raise ImportError("a package is missing")
        vars(self).update(state)

    def __concoord_removing__(self):
        concoord.emit("removing")

    def fill(self, label):
        self.label = label
        self.items.update({1: "one", 2: "two"})
        concoord.call_later(5, "ring")
        concoord.call_when_lost(concoord.caller().session, "ring")

    def ring(self):
        self.items[3] = "rung"

    def wait(self, _concoord_command):
        raise BlockingReturn

    @concoord.atomic
    def ask(self, name):
        return concoord.get(Fragile, name).size()

    @concoord.readonly
    def size(self):
        return len(self.items)
