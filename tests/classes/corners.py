"""Hosted classes for corner cases of proxies, such as aliases of internal methods."""

import collections
import collections.abc
import dataclasses
import functools
import io
import logging
import pickle
import typing

import concoord


class Row:
    """A sequence whose `__getitem__` is read-only, but whose `__iter__` is not marked so."""

    def __init__(self):
        self.items = ["a", "b"]

    def __iter__(self):
        for item in self.items:  # noqa: UP028
            yield item

    def __reversed__(self):
        return reversed(self.items)

    @concoord.readonly
    def __len__(self):
        return len(self.items)

    @concoord.readonly
    def __getitem__(self, index):
        return self.items[index]


class Letters:
    """Python loops over this class by index."""

    def __len__(self):
        return 2

    def __getitem__(self, index):
        return "ab"[index]


class Stack(Letters, collections.abc.Sequence):
    """A sequence whose loops begin at the last index."""

    def __init__(self):
        self.times = 1

    def repeat(self, times):
        self.times = times

    def __iter__(self):
        return iter(["b" * self.times, "a"])

    def __reversed__(self):
        return iter("ab")


class Defaults(collections.UserDict):
    @concoord.readonly
    def __getitem__(self, key):
        return 0


class Vault:
    def __init__(self):
        self.size = 1
        self.stored_partial = functools.partial(self.audit, 1)
        self.stored_alias = self.login

    @concoord.internal
    def audit(self, level=0):
        return level

    @concoord.unrecorded
    def login(self, password=""):
        return password

    @concoord.unrecorded
    def __getitem__(self, index):
        return ["secret"][index]

    @concoord.internal
    def __getattr__(self, name):
        if name != "dynamic":
            raise AttributeError(name)
        return "internal"

    partial_audit = functools.partialmethod(audit, 1)
    partial_login = functools.partialmethod(login, "secret")
    audited = property(audit)


class Tally(collections.Counter):
    def __missing__(self, key):
        self[key] = 0
        return 0


class Ordered(collections.OrderedDict):
    def __setitem__(self, key, value):
        super().__setitem__(key, value)


@dataclasses.dataclass
class Basket:
    items: list[str] = dataclasses.field(default_factory=list)

    def add(self, item):
        self.items.append(item)
        return self

    @concoord.atomic
    def add_whole(self, item):
        return self.add(item)

    def copy(self):
        return dataclasses.replace(self)


@dataclasses.dataclass(slots=True)
class Tray:
    items: list[str] = dataclasses.field(default_factory=list)

    def add(self, item):
        self.items.append(item)
        return self


class Helper:
    __slots__ = ("__dict__", "in_slot")

    def __init__(self, following=None):
        self.items = []
        self.in_slot = []
        self.following = following
        self.log = logging.getLogger("corners")


class Desk:
    def __init__(self):
        self.helper = Helper(Helper())
        self.file = io.BytesIO(b"text")

    @concoord.readonly
    def pickled(self):
        return pickle.dumps(self.file)


class Sized:
    def __init__(self, size):
        self.size = size

    def grow(self):
        self.size += 1
        return self.size


class Visitor:
    @concoord.readonly
    def loops(self):
        return list(concoord.get(Row)), list(reversed(concoord.get(Row)))

    @concoord.readonly
    def loop_over_mapping(self):
        return next(iter(concoord.get(Defaults)))

    @concoord.atomic
    def keep(self):
        self.kept = [concoord.get(Row), concoord.get(Visitor)]

    @concoord.readonly
    def kinds(self):
        kinds = collections.abc.Iterable, collections.abc.Reversible, typing.SupportsInt
        return [[kind.__name__ for kind in kinds if isinstance(it, kind)] for it in self.kept]

    @concoord.atomic
    def grow(self, name):
        return concoord.get(Sized, name, size=3).grow()

    @concoord.readonly
    def count(self, *sequences):
        return sum(map(len, sequences))
