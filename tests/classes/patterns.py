"""Ordinary Python that may make the copies of an object differ: one pattern in each class."""

from __future__ import annotations

import collections
import dataclasses
import datetime
import enum
import functools
import itertools
import os
import random
import secrets
import ssl
import threading
import time
import uuid
import weakref
from pathlib import Path

import numpy as np

import concoord

CALLS = [0]
NUMBERS = itertools.count()
DEFAULTS = {"tags": []}
LIVING = weakref.WeakSet()
DROPPED = []


class Plain:
    """A class without `__hash__`, so that its instances are hashed by their memory addresses."""

    def __init__(self, number=0):
        self.number = number


class Dropped:
    def __del__(self):
        DROPPED.append(1)  # concoord: ignore


class Color(enum.Enum):
    RED = 1
    GREEN = 2


@dataclasses.dataclass(frozen=True)
class Point:
    x: int
    label: str


@functools.lru_cache
def square(number):
    return number * number


class Pattern:
    """`write` returns nothing, so only a comparison of stored objects can find a difference."""

    def __init__(self):
        self.values = []

    def write(self):
        self.values.append(self._make())

    @concoord.readonly
    def read(self):
        return repr(self.values)


class PureCache(Pattern):
    def _make(self):
        return square(len(self.values))


class Sets(Pattern):
    def _make(self):
        return [repr(it) for it in {"a", "b", Color.RED, Color.GREEN, Point(1, "p"), Point(2, "q")}]


class Clock(Pattern):
    def _make(self):
        return time.time(), str(datetime.datetime.now().astimezone()), time.strftime("%c")


class Randomness(Pattern):
    def _make(self):
        number = float(np.random.default_rng().random())
        return random.random(), uuid.uuid4(), secrets.token_hex(), number


class Blas(Pattern):
    def _make(self):
        vector = np.sin(np.arange(200_000))
        return float(vector @ vector)


class Thread(Pattern):
    def _make(self):
        threading.Thread(target=print).start()


class GlobalCounter(Pattern):
    def _make(self):
        CALLS[0] += 1  # concoord: ignore
        return CALLS[0]


class ClassCounter(Pattern):
    count = 0

    def _make(self):
        ClassCounter.count += 1  # concoord: ignore
        return ClassCounter.count


class Iterator(Pattern):
    def _make(self):
        return next(NUMBERS)  # concoord: ignore


class MutableDefault(Pattern):
    def _make(self, seen=[]):  # noqa: B006 - this is the pattern
        seen.append(1)  # concoord: ignore
        return len(seen)


class SharedDefault(Pattern):
    def _make(self):
        settings = dict(DEFAULTS)
        settings["tags"].append(1)
        return len(settings["tags"])


class Finalizer(Pattern):
    def _make(self):
        Dropped()
        return len(DROPPED)


class GlobalWeakSet(Pattern):
    def _make(self):
        self.kept = [*getattr(self, "kept", []), Plain()]
        LIVING.add(self.kept[-1])  # concoord: ignore
        return len(LIVING)


class Environment(Pattern):
    def _make(self):
        return os.environ.get("PATTERN_HOST")


class File(Pattern):
    def _make(self):
        return Path(os.environ["PATTERN_FILE"]).read_text()


class NumpyGenerator(Pattern):
    def _make(self):
        return float(np.random.rand())


class CompiledRandomness(Pattern):
    """Gets random bytes from the system, as `bcrypt.gensalt` and uuid-utils' `uuid7` do."""

    def _make(self):
        return ssl.RAND_bytes(8)


class Address(Pattern):
    def _make(self):
        return id(Plain()), hash(Plain()), str(Plain())


class SetOfInstances(Pattern):
    def _make(self):
        return [it.number for it in {Plain(number) for number in range(20)}]


class ReadThatWrites(Pattern):
    def __init__(self):
        super().__init__()
        self.seen = collections.defaultdict(int)

    @functools.cached_property  # concoord: ignore
    def token(self):
        return uuid.uuid4()

    def _make(self):
        return len(self.seen), self.token

    @concoord.readonly
    def look_up(self):
        return self.seen[len(self.seen)], str(self.token)


class Answers:
    """A class whose methods return different results on different replicas."""

    def __init__(self):
        self.ids = []
        self.balances = collections.defaultdict(int)
        self.until = 0.0

    def create(self):
        self.ids.append(ssl.RAND_bytes(8))
        return self.ids[-1]

    def order(self):
        return next(NUMBERS)  # concoord: ignore

    def crash(self):
        os._exit(1)

    @concoord.readonly
    def all_ids(self):
        return self.ids

    @concoord.readonly
    def balance(self, name):
        return self.balances[name]

    def deposit(self, name, amount):
        if name not in self.balances:
            raise KeyError(name)
        self.balances[name] += amount
        return self.balances[name]

    def start(self, seconds):
        self.until = time.time() + seconds

    @concoord.readonly
    def is_valid(self):
        return time.time() < self.until


class Shelf:
    """A class whose objects take 1.5 seconds to load."""

    def __init__(self):
        self.sold = []

    def __setstate__(self, state):
        threading.Event().wait(1.5)
        vars(self).update(state)

    def sell(self, item):
        self.sold.append(item)
        return self.sold
