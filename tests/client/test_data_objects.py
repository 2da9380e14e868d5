"""The built-in objects that store data, as local classes."""

from __future__ import annotations

import copy
import datetime
import decimal
import pickle
import queue
import random
import time
from typing import Any

import pytest

from concoord.object.atomiclong import AtomicLong
from concoord.object.atomicreference import AtomicReference
from concoord.object.delayqueue import DelayQueue
from concoord.object.lockingqueue import LockingQueue
from concoord.object.log import Log
from concoord.object.map import Map
from concoord.object.membership import Membership
from concoord.object.priorityqueue import PriorityQueue
from concoord.object.queue import Queue


def outcome(call: Any, *args: Any) -> Any:
    """Return the result of a call, or the class and arguments of its exception."""
    try:
        return call(*args)
    except Exception as exception:
        return (type(exception), exception.args)


@pytest.mark.parametrize(
    ("ours", "pythons"), [(Queue, queue.Queue), (PriorityQueue, queue.PriorityQueue)]
)
@pytest.mark.parametrize("maxsize", [0, 1, 3])
def test_queue_behaves_like_queue_of_python(ours: Any, pythons: Any, maxsize: int) -> None:
    rng = random.Random(maxsize)
    one, other = ours(maxsize), pythons(maxsize)
    calls = [
        lambda it: it.put_nowait(item),
        lambda it: it.put(item, False),
        lambda it: it.put(item, timeout=0),
        lambda it: it.put(item, True, -1),
        lambda it: it.get_nowait(),
        lambda it: it.get(block=False),
        lambda it: it.get(True, 0),
        lambda it: it.get(timeout=-0.5),
        lambda it: it.task_done(),
        lambda it: (it.qsize(), it.empty(), it.full()),
    ]
    for _ in range(500):
        item = rng.choice([rng.randrange(9), rng.random(), True])
        call = rng.choice(calls)
        assert outcome(call, one) == outcome(call, other)


def test_priority_queue_sorts_like_python() -> None:
    def in_order(items: list[Any]) -> list[Any]:
        ours = PriorityQueue()
        for item in items:
            ours.put(item)
        return [ours.get() for _ in items]

    rng = random.Random(1)
    utc = datetime.UTC
    east = datetime.timezone(datetime.timedelta(hours=2))
    for items in (
        [
            rng.choice([rng.randrange(-3, 3), rng.uniform(-3, 3), 2**70, -(2**70)])
            for _ in range(99)
        ],
        [decimal.Decimal(rng.randrange(-50, 50)).scaleb(rng.randrange(-3, 3)) for _ in range(99)],
        [(rng.randrange(3), rng.choice("abc"), [rng.random()]) for _ in range(99)],
        [
            datetime.datetime(2026, rng.randrange(1, 13), 1, tzinfo=rng.choice([utc, east]))
            + datetime.timedelta(microseconds=rng.randrange(10**11))
            for _ in range(99)
        ],
        [datetime.timedelta(seconds=rng.uniform(-1e6, 1e6)) for _ in range(99)],
        [datetime.date(2026, rng.randrange(1, 13), 1) for _ in range(99)],
        [rng.randbytes(rng.randrange(3)) for _ in range(99)],
    ):
        assert in_order(items) == sorted(items)
    words = "'<' not supported between instances of 'NoneType' and 'NoneType'"
    with pytest.raises(TypeError, match=words):
        in_order([None, None])


def test_map_behaves_like_a_dict() -> None:
    rng = random.Random(2)
    ours, other = Map(), {}
    keys = [0, 1, 1.0, True, False, -0.0, 2**70, 2.0**70, "1", b"1", (1, True), (1.0, 1), None]
    keys += [frozenset({1}), frozenset({True}), complex(1, 0), datetime.date(2026, 1, 1)]
    calls = [
        lambda it: it.get(key),
        lambda it: it.get(key, 5),
        lambda it: it[key],
        lambda it: key in it,
        lambda it: it.pop(key),
        lambda it: it.pop(key, 7),
        lambda it: it.setdefault(key, value),
        lambda it: it.update({key: value}),
        lambda it: len(it),
        lambda it: list(it.keys()),
        lambda it: list(it.values()),
        lambda it: list(it.items()),
    ]
    assert outcome(lambda: [] in ours) == (TypeError, ("unhashable type: 'list'",))
    for _ in range(2000):
        key, value = rng.choice(keys), rng.randrange(100)
        call = rng.choice(calls)
        assert repr(outcome(call, ours)) == repr(outcome(call, other))
    assert repr(ours.items()) == repr(list(other.items()))


def test_str_returns_the_same_text_as_python() -> None:
    values: list[Any] = [
        0.1,
        1e16,
        -1e-5,
        1e22,
        5e-324,
        float("inf"),
        "it's",
        "a\"'\n",
        b"\0'",
        (1,),
        (),
    ]
    values += [{"a": [None, True]}, set(), {1}, frozenset(), -(2**70)]
    log = Log()
    for value in values:
        log.append(value)
    assert str(log) == str(values)
    assert log.read() == values


def test_expired_keys_and_delays_take_effect_before_a_call() -> None:
    table, delayed = Map(), DelayQueue()
    table.put("brief", 1, ttl=0.001)
    table.put("long", 2, ttl=3600)
    delayed.put("later", delay=3600)
    delayed.put("soon", delay=0.001)
    copies = [copy.deepcopy(table), pickle.loads(pickle.dumps(table)), table]
    end = time.monotonic() + 0.01
    while time.monotonic() < end:
        pass
    assert [it.keys() for it in copies] == [["long"]] * 3
    assert delayed.get(block=False) == "soon"
    with pytest.raises(queue.Empty):
        delayed.get(block=False)


def test_copy_continues_with_the_same_tokens() -> None:
    leases = LockingQueue()
    leases.put_all([1, 2])
    first, item = leases.get()
    copied = pickle.loads(pickle.dumps(leases))
    assert (item, leases.get(), len(leases)) == (1, copied.get(), 2)
    assert leases.release(first)
    assert not leases.ack(first)


def test_atomics_log_and_membership_return_expected_results() -> None:
    long = AtomicLong(5)
    assert (long.increment_and_get(), long.get_and_add(2), long.get()) == (6, 6, 8)
    reference = AtomicReference({"a": 1})
    assert reference.compare_and_set({"a": 1}, (1, 2))
    assert not reference.compare_and_set([1, 2], None)
    assert reference.get() == (1, 2)
    log = Log()
    assert [log.append(entry) for entry in "abc"] == [0, 1, 2]
    assert (log.read(), log.read(1, limit=1), len(log)) == (["a", "b", "c"], ["b"], 3)
    members = Membership()
    assert members.add("a")
    assert members.join("b")
    assert ("a" in members, str(members), members.members()) == (True, "['a', 'b']", ["a", "b"])
    with pytest.raises(KeyError) as raised:
        members.remove("c")
    assert raised.value.args == ("c",)
