"""Classes whose methods run the programs that `support/scenarios.py` writes.

A program is a list of instructions. Each names a function `do_*`, and has its arguments.
"""

import collections
import dataclasses
import datetime
import decimal
import enum
import functools
import os
import random
import time
import uuid

import pydantic

import concoord
from concoord.exception import BlockingReturn, RefusedError, UnblockingReturn
from concoord.threadingobject.dlock import DLock

IS_EDITED = "PUPPETS_EDITED" in os.environ
"""Stands for the next version of this file."""

MISSING, OPEN = object(), ("open", 1)


class Color(enum.Enum):
    RED, BLUE = 1, 2


@dataclasses.dataclass
class Line:
    price: decimal.Decimal
    parts: list
    if IS_EDITED:
        luck: float = dataclasses.field(default_factory=random.random)


@dataclasses.dataclass(frozen=True, slots=True)
class Point:
    x: int


class Customer(pydantic.BaseModel):
    name: str
    parts: list = []


@dataclasses.dataclass(slots=True)
class CommandError(Exception):
    args: list


class Draft(pydantic.BaseModel):
    title: object = pydantic.MISSING


class Packed:
    """Has its own format, and draws a random number when it is loaded."""

    def __init__(self, parts):
        self.parts, self.luck = parts, None

    def __getstate__(self):
        return (self.parts,)

    def __setstate__(self, state):
        self.parts, self.luck = state[0], (random.random(), time.time())

    def __repr__(self):
        return f"Packed({self.parts}, {self.luck})"


class Reduced(list):
    """Has its own format, so it is no plain value."""

    def __reduce__(self):
        return Reduced, (list(self),)


VALUES = {
    "line": lambda n: Line(decimal.Decimal(n) / 4, [Color(1 + n % 2)]),
    "model": lambda n: Customer(name=str(n)),
    "moment": lambda _: (datetime.datetime.now(datetime.UTC), uuid.uuid4()),
    "points": lambda n: {Point(n), Point(8 * n)},
    "deque": lambda n: collections.deque([n], 3),
    "groups": lambda n: collections.defaultdict(list, {n: [Point(n)]}),
    "packed": lambda n: Packed([n]),
    "wrapped": lambda n: (n, [Packed([n])], bytearray(2)),
}


def fails_later(method):
    @functools.wraps(method)
    def run(self, program):
        raise LookupError(method(self, program))

    return run


class Puppet:
    def __init__(self, program=()):
        self.items, self.tags, self.values, self.marks = [], set(), {}, (MISSING, OPEN)
        self.timers, self.waiting, self.hooks, self.lock, self.token = [], [], {}, DLock(), 0
        self.last = perform(self, program)

    def run(self, program):
        results = perform(self, program)
        program.reverse()  # shows whether the caller shares it
        return results

    def wait(self, program, _concoord_command):
        return perform(self, program, _concoord_command)

    @concoord.atomic
    def run_atomic(self, program):
        return perform(self, program)

    @concoord.atomic
    def wait_atomic(self, program, _concoord_command):
        return perform(self, program, _concoord_command)

    @fails_later
    @concoord.atomic
    def decorated(self, program):
        return perform(self, program)

    @concoord.internal
    def hidden(self, program):
        return perform(self, program)

    @concoord.readonly
    def read(self, program):
        return perform(self, program)

    @concoord.atomic
    def unsendable(self, program):
        return collections.OrderedDict(enumerate(perform(self, program)))

    def inner(self, program):
        """Only other objects call this."""
        return perform(self, program)

    @concoord.readonly
    def summary(self):
        return do_look(self, None)

    def lazy(self, program):  # concoord: ignore
        yield program

    def _later(self, method, program):
        self.last = repr(getattr(self, method)(program))[:300]

    @concoord.atomic
    def _later_atomic(self, program):
        self.last = repr(perform(self, program))[:300]
        program.reverse()  # shows whether an undo restores it

    def _hook(self, name, *arguments):
        self.items.append(f"{name}{arguments}")
        self._later(*self.hooks.get(name, ("run", [])))

    def __concoord_guards__(self, token):
        return self.token % 3 != token

    @staticmethod
    def __concoord_migrate_item__(attribute, _key, value):
        value.append(attribute)

    def __concoord_migrate__(self):
        self.luck = random.random(), time.time(), concoord.log_time()
        if len(self.items) % 2:
            do_later(self, None, 0.1, "run", [("draw",)])


class Hooked(Puppet):
    def __concoord_lost__(self, session):
        self._hook("lost", session)

    def __concoord_cancelled__(self, command):
        self._hook("cancelled", command)

    def __concoord_removing__(self):
        self._hook("removing")

    def __concoord_holders__(self):
        return {1: 5.0} if self.lock.holder else {}


class Formatted(Puppet):
    def __concoord_snapshot__(self):
        return dict(vars(self))

    def __concoord_restore__(self, attributes):
        vars(self).update(attributes)


if hasattr(concoord, "Index"):  # release 2.1 lacks it

    class Indexed(Hooked):
        by_code = concoord.Index("code", unique=True)
        by_place = concoord.Index("room", "sizes.height")
        # The workers of earlier releases must store the same entries, and 2.2 lacks this option.
        by_place.keep_none = False

        def __init__(self, program=()):
            self.code, self.room, self.sizes = None, "hall", {"height": 1}
            self.shelf = concoord.SortedDict({0: [0]})
            super().__init__(program)

    class Explicit(Puppet):
        __concoord_explicit__ = True


class Small:
    """Many of these make the worker do its work in parts."""

    def __init__(self):
        self.tags = set()

    def touch(self, seconds=None, session=None):
        self.tags ^= {8 * random.randrange(9) for _ in range(3)}
        if seconds is not None:
            concoord.call_later(seconds, "touch")
        if session is not None:
            concoord.call_when_lost(session, "touch")
        return list(self.tags)

    @concoord.atomic
    def touch_all(self, count, *arguments):
        others = (concoord.get(Small, str(name)) for name in range(count))
        return hash(repr([it.touch(*arguments) for it in others]))


def perform(self, program, command=None):
    return [globals()[f"do_{name}"](self, command, *arguments) for name, *arguments in program]


def do_look(self, _):
    marks = self.marks[0] is MISSING, self.marks[1] is OPEN
    shown = repr((self.items, self.tags, self.values, marks, getattr(self, "last", None)))
    return shown[-2000:] + repr([getattr(self, it, None) for it in ("code", "room", "sizes")])


def do_ask(_self, _, function):
    return repr(getattr(concoord, function)())


def do_draw(_self, _):
    return random.random(), time.time()


def do_append(self, _, number):
    self.items.append(number)
    return self.items


def do_tag(self, _, numbers):
    self.tags ^= set(numbers)
    self.marks = MISSING, OPEN
    return list(self.tags)


def do_store(self, _, kind, number):
    self.values[number % 3] = VALUES[kind](number)


def do_edit(self, _, number):
    for value in self.values.values():
        getattr(value, "parts", []).append(number)


def do_emit(self, _):
    concoord.emit(self.items[-2:])


def do_token(self, _):
    self.token = concoord.fencing_token()
    return self.token


def do_later(self, _, seconds, method, program):
    self.timers.append(concoord.call_later(seconds, "_later", method, program))
    return self.timers[-1]


def do_at(self, _, seconds, method, program):
    self.timers.append(concoord.call_at(time.time() + seconds, "_later", method, program=program))


def do_when_lost(self, _, session, method, program):
    self.timers.append(concoord.call_when_lost(session, "_later", method, program))


def do_misspell(_self, _):
    concoord.call_when_lost(1, "absent")


def do_cancel(self, _):
    return concoord.cancel_later(self.timers.pop()) if self.timers else None


def do_hook(self, _, name, method, program):
    self.hooks[name] = method, program


def do_park(self, command):
    self.waiting.append(command)
    raise BlockingReturn(len(self.waiting))


def do_wake(self, _, which):
    value = [True, self.items, KeyError(self.items)][which]
    return concoord.wake(self.waiting.pop(0), value) if self.waiting else None


def do_unblock(self, _):
    waiting, self.waiting = self.waiting, []
    raise UnblockingReturn(len(waiting), dict.fromkeys(waiting, self.items))


def do_lock(self, command, method):
    return command and getattr(self.lock, method)(command)


def do_fail(self, _, is_refusal):
    raise RefusedError("no") if is_refusal else ValueError(self.items)


def do_fail_with_field(_self, _):
    raise CommandError(["ls"])


def do_misuse(_self, _, how):
    """Do something whose result has changed with version 3."""
    try:
        if how == "date":
            concoord.call_at(datetime.datetime.now(datetime.UTC), "run", [])
        elif how == "exception":
            concoord.get(Puppet, "a").run([("fail_with_field",)])
        else:
            concoord.emit(
                {"model": Draft(), "sentinel": MISSING, "size": [bytes(1 << 20)] * 5}[how]
            )
    except Exception as error:
        return str(error), repr(error.args)


def do_catch(self, command, program):
    items = self.items
    try:
        return perform(self, program, command)
    except Exception as error:
        return type(error).__name__, str(error), items is self.items


def do_own(self, _, method, program):
    return getattr(self, method)(program)


def do_other(_self, _, cls, name, method, program):
    # The worker copies plain values itself, and others with `pickle`.
    argument = list(program) if len(program) % 2 else Reduced(program)
    result = getattr(concoord.get(globals()[cls], name), method)(argument)
    return result, argument == program


def do_manage(_self, _, function, cls, name):
    return getattr(concoord, function)(concoord.get(globals()[cls], name))


def do_job(_self, _, name):
    return concoord.start_job("queue", "task", 1, id=name)


# These need cluster version 3.


def do_later_atomic(self, _, seconds, program):
    self.timers.append(concoord.call_later(seconds, "_later_atomic", program))


def do_create(_self, _, cls, name, program):
    return concoord.create(concoord.get(globals()[cls], name), program)


def do_label(self, _, code, room, height):
    self.code, self.room, self.sizes = code, room, {"height": height}


def do_find(_self, _, index, values, options):
    """Return a page, and the one after it."""
    index = getattr(Indexed, index)
    rows = concoord.find(index, *values, **options)
    if rows:
        rows += concoord.find(index, *values, **options, after=rows[-1].cursor)
    return [(row.name, row.key, row.result, row.cursor) for row in rows]


def do_count(_self, _, index, values):
    return concoord.count(getattr(Indexed, index), *values)


def shelf_of(self):
    if not hasattr(self, "shelf"):
        self.shelf = concoord.SortedDict()
    return self.shelf


def do_put(self, _, key, kind, number):
    shelf_of(self)[key] = [number, VALUES[kind](number) if kind else None]


def do_put_unpicklable(self, _, key):
    shelf_of(self)[key] = [(it for it in ())]


def do_extend(self, _, key, number):
    shelf_of(self).get(key, []).append(number)


def do_pop(self, _, key):
    return repr(shelf_of(self).pop(key, None))


def do_clear(self, _):
    shelf_of(self).clear()


def do_swap(self, _):
    """Keep the mapping under another attribute, and drop the one that was there."""
    self.old_shelf, self.shelf = shelf_of(self), concoord.SortedDict({1: [1]})


def do_page(self, _, options):
    shelves = [getattr(self, it) for it in ("shelf", "old_shelf") if hasattr(self, it)]
    return repr([(len(it), list(it.items(**options))) for it in shelves])
