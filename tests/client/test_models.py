"""Built-in objects without a counterpart in Python, compared with simple models."""

from __future__ import annotations

import bisect
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from concoord.object.atomiclong import AtomicLong
from concoord.object.atomicreference import AtomicReference
from concoord.object.countdownlatch import CountDownLatch
from concoord.object.counter import Counter
from concoord.object.election import Election
from concoord.object.lockingqueue import LockingQueue
from concoord.object.log import Log
from concoord.object.membership import Membership

small = st.integers(0, 3)


class CounterModel:
    def __init__(self) -> None:
        self.value = 0

    def increment(self, by: int) -> None:
        self.value += by

    def decrement(self, by: int) -> None:
        self.value -= by

    def getvalue(self) -> int:
        return self.value

    def increment_and_get(self, by: int) -> int:
        self.value += by
        return self.value

    def get_and_decrement(self, by: int) -> int:
        self.value -= by
        return self.value + by

    def get_and_set(self, value: int) -> int:
        value, self.value = self.value, value
        return value

    def compare_and_set(self, expected: int, new: int) -> bool:
        same = self.value == expected
        self.value = new if same else self.value
        return same


class ReferenceModel:
    def __init__(self) -> None:
        self.value: Any = None

    def get(self) -> Any:
        return self.value

    def set(self, value: Any) -> None:
        self.value = value

    def get_and_set(self, value: Any) -> Any:
        value, self.value = self.value, value
        return value

    def compare_and_set(self, expected: Any, new: Any) -> bool:
        # The types must match, too: 1 equals neither 1.0 nor True.
        same = (type(self.value), self.value) == (type(expected), expected)
        self.value = new if same else self.value
        return same


class LogModel:
    def __init__(self) -> None:
        self.start, self.entries = 0, []  # type: int, list[int]

    def append(self, entry: int) -> int:
        self.entries.append(entry)
        return self.next() - 1

    def write(self, entry: int) -> int:
        self.start, self.entries = self.next(), []
        return self.append(entry)

    def read(self, start: int, limit: int) -> list[int]:
        start = max(start - self.start, 0)
        return self.entries[start : start + limit]

    def trim(self, before: int) -> int:
        gone = min(max(before - self.start, 0), len(self.entries))
        self.start, self.entries = self.start + gone, self.entries[gone:]
        return gone

    def first(self) -> int:
        return self.start

    def next(self) -> int:
        return self.start + len(self.entries)


class MembersModel:
    def __init__(self) -> None:
        self.all: list[int] = []

    def add(self, member: int) -> bool:
        new = member not in self.all
        self.all += [member] if new else []
        return new

    def remove(self, member: int) -> None:
        if member not in self.all:
            raise KeyError(member)
        self.all.remove(member)

    def members(self) -> list[int]:
        return list(self.all)


class LatchModel:
    def __init__(self) -> None:
        self.count = 0

    def try_set(self, count: int) -> bool:
        free = self.count == 0
        self.count = count if free else self.count
        return free

    def count_down(self, n: int) -> int:
        self.count = max(0, self.count - n)
        return self.count

    def getcount(self) -> int:
        return self.count

    def wait(self, timeout: int) -> bool:
        del timeout
        return self.count == 0


class ElectionModel:
    def __init__(self) -> None:
        self.value: Any = None

    def campaign(self, value: int) -> bool:
        self.value = value
        return True

    def proclaim(self, value: int) -> None:
        if self.value is None:
            raise RuntimeError
        self.value = value

    def resign(self) -> None:
        if self.value is None:
            raise RuntimeError
        self.value = None

    def leader(self) -> Any:
        return self.value


def calls(*of: tuple[str, list[st.SearchStrategy[Any]]]) -> st.SearchStrategy[Any]:
    """Generate up to 30 calls of these methods, with arguments from the strategies."""
    each = [st.tuples(st.just(name), st.tuples(*arguments)) for name, arguments in of]
    return st.lists(st.one_of(each), max_size=30)


number = calls(
    ("increment", [small]),
    ("decrement", [small]),
    ("getvalue", []),
    ("increment_and_get", [small]),
    ("get_and_decrement", [small]),
    ("get_and_set", [small]),
    ("compare_and_set", [small, small]),
)
anything = st.sampled_from([None, 1, 1.0, True, "1", (1,), [1]])

MODELS: dict[str, tuple[Any, Any, st.SearchStrategy[Any]]] = {
    "Counter": (Counter, CounterModel, number),
    "AtomicLong": (AtomicLong, CounterModel, number),
    "AtomicReference": (
        AtomicReference,
        ReferenceModel,
        calls(
            ("get", []),
            ("set", [anything]),
            ("get_and_set", [anything]),
            ("compare_and_set", [anything, anything]),
        ),
    ),
    "Log": (
        Log,
        LogModel,
        calls(
            ("append", [small]),
            ("write", [small]),
            ("read", [small, small]),
            ("trim", [small]),
            ("first", []),
            ("next", []),
        ),
    ),
    "Membership": (
        Membership,
        MembersModel,
        calls(("add", [small]), ("remove", [small]), ("members", [])),
    ),
    "CountDownLatch": (
        CountDownLatch,
        LatchModel,
        calls(
            ("try_set", [small]),
            ("count_down", [st.integers(1, 3)]),
            ("getcount", []),
            ("wait", [st.just(0)]),
        ),
    ),
    "Election": (
        Election,
        ElectionModel,
        calls(("campaign", [small]), ("proclaim", [small]), ("resign", []), ("leader", [])),
    ),
}


def outcome(something: Any, method: str, args: tuple[Any, ...]) -> Any:
    """Return the result of a call with its type, or the class of its exception."""
    try:
        result = getattr(something, method)(*args)
    except Exception as error:
        return type(error)
    # The type distinguishes 1 from True.
    return type(result), result


@pytest.mark.parametrize("name", MODELS)
@given(data=st.data())
def test_object_behaves_like_its_model(name: str, data: st.DataObject) -> None:
    ours, model, made = MODELS[name]
    ours, model = ours(), model()
    for method, args in data.draw(made):
        assert outcome(ours, method, args) == outcome(model, method, args), method


class LockingQueueModel:
    """A queue whose items keep their place until they are consumed."""

    def __init__(self) -> None:
        self.items: list[tuple[int, int]] = []
        self.leased: dict[int, tuple[int, int]] = {}
        self.put_so_far = 0

    def put(self, item: int) -> None:
        self.items.append((self.put_so_far, item))
        self.put_so_far += 1

    def get(self) -> tuple[int, int] | None:
        return self.items.pop(0) if self.items else None


@given(
    steps=st.lists(st.tuples(st.sampled_from(["put", "get", "consume", "release", "holds"]), small))
)
def test_locking_queue_keeps_the_order_of_released_items(steps: list[tuple[str, int]]) -> None:
    ours, model = LockingQueue(), LockingQueueModel()
    tokens: list[int] = []
    for step, number in steps:
        if step == "put":
            ours.put(number)
            model.put(number)
        elif step == "get":
            got = model.get()
            if got is None:
                continue
            token, item = ours.get()
            assert item == got[1]
            assert not tokens or token > tokens[-1]
            tokens.append(token)
            model.leased[token] = got
        elif tokens:
            token = tokens[number % len(tokens)]
            is_leased = token in model.leased
            assert getattr(ours, step)(token) is is_leased
            if is_leased and step != "holds":
                place = model.leased.pop(token)
                if step == "release":
                    bisect.insort(model.items, place)
        assert (ours.qsize(), len(ours)) == (len(model.items), len(model.items) + len(model.leased))
