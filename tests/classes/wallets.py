"""Classes with `@concoord.atomic` on the class itself."""

import collections
import dataclasses
import functools

import concoord


class Base:
    def __init__(self):
        self.log = []

    def inherited(self):
        self.log.append("inherited")
        raise ValueError


def hiding(method):
    """A decorator that hides the marks of a method."""
    return lambda self: method(self)


@concoord.atomic
class Wallet(Base):
    def add(self, text):
        self.log.append(text)

    def own(self):
        self.log.append("own")
        concoord.get(Wallet, "other").add("own")
        raise ValueError

    @concoord.atomic
    def marked(self):
        self._fail("marked")

    def generator(self):  # concoord: ignore
        yield self.log.append("generator")
        raise ValueError

    @staticmethod
    def static():
        concoord.get(Wallet, "other").add("static")
        raise ValueError

    @property
    def lazy(self):
        self._fail("property")

    def __setitem__(self, key, value):
        self._fail("operator")

    def catching(self, method):
        try:
            getattr(self, method)()
        except ValueError:
            self.log.append("caught")

    def later(self, method, *args):
        concoord.call_later(1, method, *args)

    def on_loss(self):
        concoord.call_when_lost(concoord.caller().session, "_fail", "lost")

    def _fail(self, text="private"):
        self.log.append(text)
        raise ValueError

    def _tell(self):
        concoord.get(Wallet, "other").add("timer")

    @concoord.readonly
    def show(self):
        return self.log

    @hiding
    @concoord.internal
    def secret(self):
        return "secret"

    alias = functools.partialmethod(secret)


class Purse(Wallet):
    def __init_subclass__(cls):
        pass

    def added(self):
        self._fail("added")


class Pouch(Purse):
    def added(self):
        try:
            super().added()
        except ValueError:
            self.log.append("caught")


@concoord.atomic
class Hooked:
    def __init__(self):
        self.log = []

    def add(self):
        self.log.append("added")

    def __concoord_lost__(self, session):
        self.log.append("hook")
        raise ValueError


@concoord.atomic
class Saved:
    """Its constructor and its hooks call public methods."""

    def __init__(self):
        self.load([])

    def load(self, log):
        self.log = log

    def dump(self):
        return self.log

    def add(self, text):
        self.log.append(text)
        concoord.get(Saved, "other").dump()
        if text == "bad":
            raise ValueError

    def __concoord_snapshot__(self):
        return self.dump()

    def __concoord_restore__(self, state):
        self.load(state)


@concoord.atomic
class Table(dict):
    pass


@concoord.atomic
class Tally(collections.Counter):
    pass


@dataclasses.dataclass(slots=True)
@concoord.atomic
class Point:
    x: int = 0

    def move(self, by):
        self.x += by
        if self.x < 0:
            raise ValueError
