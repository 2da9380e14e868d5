"""Random graphs of values, random changes of them, and their description in plain Python."""

import collections
import dataclasses
import datetime
import decimal
import enum
import heapq
import pickle
import threading
import types
import uuid
from typing import Any, NamedTuple

import attrs
import numpy as np
import pydantic

from concoord._host.state import pickling

POISON = "poison"


class Plain:
    def method(self):
        return self


class Other:
    def method(self):
        return self


class Hooked:
    """It is opaque, and `__class__` can turn it into an ordinary instance."""

    def __getstate__(self):
        return [dict(vars(self))]

    def __setstate__(self, state):
        vars(self).update(state[0])

    def method(self):
        return self


class Slots:
    __slots__ = ("__dict__", "a", "b")


@dataclasses.dataclass(slots=True, eq=False)
class Row:
    a: Any = None
    b: Any = None


@dataclasses.dataclass(slots=True, frozen=True)
class Frozen:
    a: Any = None
    b: Any = None


@dataclasses.dataclass(frozen=True)
class Point:
    x: int


@attrs.define(eq=False)
class Defined:
    a: Any = None
    b: Any = None


class Model(pydantic.BaseModel, extra="allow"):
    a: Any = None
    b: Any = None
    _c: Any = None


class Pair(NamedTuple):
    first: Any
    second: Any


class Color(enum.Enum):
    RED = 1
    BLUE = 2


class Name(str):
    __slots__ = ()


class OwnDict(dict):
    pass


class OwnList(list):
    pass


class OwnSet(set):
    pass


class OwnTuple(tuple):
    pass


class Key:
    """It is hashed by its contents, and a change can make that fail."""

    def __init__(self, number):
        self.number = number

    def __hash__(self):
        return self.number + 0 * len(getattr(self, "letters", ""))

    def __eq__(self, other):
        return self is other


class Vertex:
    """It is hashed by its identity."""

    def __init__(self, number):
        self.number = number


class Fragile:
    """It fails to load if its list, which others may share, contains the poison."""

    def __init__(self, items):
        self.items = items

    def __reduce__(self):
        return _fragile, (self.items,)


def _fragile(items):
    if any(type(it) is str and it == POISON for it in items):
        raise ValueError(POISON)
    return Fragile(items)


LAMBDAS = [lambda: 0, lambda it=(): it]

SHORT = [
    0, 1, 1.0, True, False, 0.0, -0.0, None, (), "", "a", b"a", "é", "\ud800", 300, -7, 1 << 40,
    -(1 << 70), 1 << 3000, float("inf"),
]  # fmt: skip

CONSTANTS = [
    Color.RED, Color.BLUE, Plain, len, decimal.Decimal("1.10"), decimal.Decimal("1.1"), 1j,
    uuid.UUID(int=7), range(3), datetime.date(2027, 1, 31), datetime.timedelta(1), Name("a"),
    datetime.datetime(2027, 1, 31, tzinfo=datetime.UTC), np.float64(1), *LAMBDAS,
]  # fmt: skip

_EMPTY = [
    list, list, dict, dict, set, Plain, Plain, Other, Hooked, Slots, Row, Frozen, Defined, Model,
    OwnDict, OwnList, OwnSet, collections.deque, collections.OrderedDict, collections.Counter,
    types.SimpleNamespace, bytearray,
]  # fmt: skip

_MUTABLE = {*_EMPTY, OwnTuple, np.ndarray, collections.defaultdict, Fragile, Key, Vertex}

_TAME = [list, dict, set, Plain, Other, Slots, Row, Defined, Model, collections.deque]


class Changer:
    """Changes the values that it has made or seen, whether the graph still contains them or not."""

    def __init__(self, rng, root):
        self.rng = rng
        self.root = root
        self.pool = [root]
        self._numbers = iter(range(10**9))
        # Values with hooks make a save test the whole object, which would hide other mistakes.
        self._is_tame = rng.random() < 0.3

    def see(self, root):
        """Continue with another root, or with the copies that an undo has put into this one."""
        self.root = root
        self.pool = self.pool[-10:] + Description(root).mutable

    def change(self):
        rng = self.rng
        target = rng.choice(self.pool if rng.random() < 0.5 else Description(self.root).mutable)
        if isinstance(target, Key):
            target.letters = rng.choice(["", "", "", "a", 7])
        elif isinstance(target, (np.ndarray, bytearray)):
            self._change_array(target)
        elif isinstance(target, Fragile):
            target.items.append(POISON if rng.random() < 0.3 else 1)
        elif isinstance(target, dict) and rng.random() < 0.9:
            self._change_dict(target)
        elif isinstance(target, (list, collections.deque)) and rng.random() < 0.9:
            self._change_list(target)
        elif isinstance(target, set) and rng.random() < 0.9:
            self._change_set(target)
        else:
            self._change_attribute(target)

    def value(self):
        rng = self.rng
        kind = rng.random()
        if kind < 0.25:
            return rng.choice(SHORT)
        if kind < 0.3:
            return rng.choice(["x", b"x"]) * rng.choice([65, 300, 70_000])
        if kind < 0.55:
            return rng.choice(self.pool)
        if kind < 0.65:
            return rng.choice(CONSTANTS[:7] if self._is_tame else CONSTANTS)
        if kind < 0.652:
            return threading.Lock()
        new = rng.choice(_TAME)() if self._is_tame else self._new()
        if _is_mutable(new):
            self.pool.append(new)
        return new

    def _new(self):
        rng = self.rng
        if rng.random() < 0.6:
            return rng.choice(_EMPTY)()
        makers = [
            lambda: (self.value(), self.value()),
            lambda: Pair(self.value(), self.value()),
            # In a cycle through its items, pickle itself would lose its attributes.
            lambda: OwnTuple([rng.choice(SHORT)]),
            lambda: frozenset([self._key(), self._key()]),
            lambda: np.zeros(rng.choice([3, 9000]), rng.choice(["int64", "float32"])),
            lambda: collections.defaultdict(rng.choice([list, *LAMBDAS])),
            lambda: collections.deque(maxlen=rng.choice([2, 1000])),
            lambda: list(range(600)),
            lambda: dict.fromkeys(range(300)),
            lambda: Fragile(rng.choice([[], *(it for it in self.pool if type(it) is list)])),
            lambda: rng.choice([Plain(), *(it for it in self.pool if type(it) is Plain)]).method,
        ]
        return rng.choice(makers)()

    def _key(self):
        rng = self.rng
        kind = rng.random()
        if kind < 0.1:
            return float("nan")
        if kind < 0.2:
            self.pool.append(rng.choice([Key, Vertex])(next(self._numbers)))
            return self.pool[-1]
        return rng.choice([0, 1, 1.0, True, "a", "b", "c" * 70, (1, "a"), Color.RED, Point(1)])

    def _change_array(self, array):
        if len(array):
            array[self.rng.randrange(len(array))] = self.rng.randrange(3)
        if isinstance(array, bytearray) and self.rng.random() < 0.7:
            at = self.rng.randint(0, len(array))
            array[at : at + self.rng.randrange(3)] = self.rng.randbytes(self.rng.randrange(40))

    def _change_dict(self, target):
        rng = self.rng
        action = rng.random()
        if action < 0.5 or not target:
            key = self._key()
            # A loop over an `OrderedDict` hashes its keys, so a broken one would fail the undo.
            if not (isinstance(key, Key) and isinstance(target, collections.OrderedDict)):
                target[key] = self.value()
        elif action < 0.85:
            for key in rng.sample(list(target), min(len(target), rng.choice([1, 1, 20]))):
                value = target.pop(key, None)
                if action < 0.7:
                    target[1.0 if type(key) is int and key == 1 else key] = value
        elif action < 0.95:
            target[rng.choice(list(target))] = self.value()
        elif isinstance(target, collections.OrderedDict):
            target.move_to_end(rng.choice(list(target)), last=False)
        elif isinstance(target, collections.defaultdict):
            target.default_factory = rng.choice([None, dict, 7])
        else:
            target.clear()

    def _change_list(self, target):
        rng = self.rng
        action = rng.random()
        if action < 0.4 or not target:
            target.append(self.value())
        elif action < 0.6:
            target[rng.randrange(len(target))] = self.value()
        elif action < 0.8:
            for _ in range(min(len(target), rng.choice([1, 1, 20]))):
                del target[rng.randrange(len(target))]
        elif action < 0.9:
            target.reverse()
        elif isinstance(target, collections.deque):
            target.__init__(list(target), rng.choice([None, 999]))
        elif all(type(it) is int for it in target):
            heapq.heappush(target, -1)
        else:
            target.insert(0, self.value())

    def _change_set(self, target):
        key = self._key()
        if self.rng.random() < 0.5:
            target.discard(key)
        if self.rng.random() < 0.7:
            target.add(key)

    def _change_attribute(self, target):
        rng = self.rng
        name, action = rng.choice("ab"), rng.random()
        if isinstance(target, Model):
            if action < 0.2:
                target.model_fields_set.discard(name)
            else:
                setattr(target, rng.choice([name, "_c", "extra"]), self.value())
        elif type(target) in {Plain, Other, Hooked} and action < 0.1:
            classes = [Plain, Other] if self._is_tame or target is self.root else [Plain, Hooked]
            target.__class__ = rng.choice(classes)
        elif type(target) is Plain and action < 0.15:
            target.__dict__ = dict(vars(target))
        elif isinstance(target, (Row, Frozen, Defined)):
            object.__setattr__(target, name, self.value())
        elif not hasattr(target, "__dict__") or type(target) is collections.Counter:
            pass
        elif action < 0.3 and hasattr(target, name):
            delattr(target, name)
        else:
            setattr(target, name, self.value())


def _is_mutable(value):
    return type(value) in _MUTABLE


def reloaded(value):
    return pickle.loads(pickling.dumps(value))


class Description:
    """All that a program could tell about a value: classes, order, and which parts are shared."""

    def __init__(self, value):
        self.mutable = []
        self._numbers = {}
        self.tree = self._of(value)

    def check(self, value):
        """Fail unless a value has this description, and show only the first difference."""
        ours, theirs, path = self.tree, Description(value).tree, []
        while ours != theirs:
            are_alike = type(ours) is type(theirs) and isinstance(ours, (list, tuple))
            if not are_alike or len(ours) != len(theirs):
                raise AssertionError(f"at {path}: {theirs!r:.500} instead of {ours!r:.500}")
            path.append(next(at for at, it in enumerate(ours) if it != theirs[at]))
            ours, theirs = ours[path[-1]], theirs[path[-1]]

    def _of(self, value):
        cls = type(value)
        if cls in {int, str, bytes, bool, type(None)}:
            return cls, value
        if _is_mutable(value):
            if id(value) in self._numbers:
                return self._numbers[id(value)]
            self._numbers[id(value)] = len(self.mutable)
            self.mutable.append(value)
        return cls, self._items(value), self._attributes(value)

    def _items(self, value):
        if isinstance(value, dict):
            if isinstance(value, collections.OrderedDict):
                return [(self._of(key), self._of(item)) for key, item in value.items()]
            return [(self._of(key), self._of(item)) for key, item in dict.items(value)]
        if isinstance(value, (set, frozenset)):
            return [self._of(it) for it in sorted(value, key=_rank)]
        if isinstance(value, (list, tuple, collections.deque)):
            return [self._of(it) for it in value]
        if isinstance(value, np.ndarray):
            return value.dtype.str, value.tobytes()
        if isinstance(value, bytearray):
            return bytes(value)
        if isinstance(value, types.MethodType):
            return self._of(value.__self__)
        if isinstance(value, types.FunctionType):
            return value.__code__.co_argcount, value.__defaults__
        return None if _is_mutable(value) else repr(value)

    def _attributes(self, value):
        if not _is_mutable(value):
            return None
        names = ["maxlen", "default_factory"] if not hasattr(value, "__dict__") else []
        if isinstance(value, Model):
            names = ["model_fields_set", "model_extra", "_c"]
        elif isinstance(value, (Slots, Row, Frozen, Defined)):
            names = ["a", "b"]
        attributes = [(name, getattr(value, name)) for name in names if hasattr(value, name)]
        attributes += getattr(value, "__dict__", {}).items()
        return [(name, self._attribute(name, it)) for name, it in attributes]

    def _attribute(self, name, value):
        # A model owns these two, and no change gives them to another value.
        return self._items(value) if name.startswith("model_") else self._of(value)


def _rank(key):
    if isinstance(key, (Key, Vertex)):
        return f"#{key.number}"
    return repr(key)
