"""Compares each built-in object on a cluster whose leaders die with a local object.

The local object runs the same code without replication. Other tests compare it with Python's own
classes or with a model. So these tests only need to show that calls are not lost, duplicated, or
forgotten while they wait.
"""

from __future__ import annotations

import importlib
import pkgutil
import random
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import pytest
from support.paths import ROOT

import concoord.object
from concoord import Session
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from random import Random

    from concoord.testing import Replica

CALLS = 60
CALLERS = 3
SEED = 20_120_522

Call = tuple[Any, ...]


class Leases:
    """A placeholder for the token of the caller's latest lease."""


LEASE = Leases()


def small(rng: Random) -> int:
    return rng.randrange(4)


def key(rng: Random) -> str:
    return rng.choice("abc")


def pick(*calls: Callable[[Random], Call] | Call) -> Callable[[Random], Call]:
    """Return a function that chooses one of these calls."""

    def choose(rng: Random) -> Call:
        call = rng.choice(calls)
        return call(rng) if callable(call) else call

    return choose


NUMBER = pick(
    ("increment",),
    ("decrement",),
    lambda rng: ("increment_and_get", small(rng)),
    lambda rng: ("get_and_add", small(rng)),
    lambda rng: ("get_and_set", small(rng)),
    lambda rng: ("compare_and_set", small(rng), small(rng)),
    ("getvalue",),
)
QUEUE = pick(
    lambda rng: ("put", small(rng), False),
    lambda rng: ("put_nowait", small(rng)),
    ("get", False),
    ("get_nowait",),
    ("task_done",),
    ("qsize",),
    ("full",),
)
LOCK = pick(("acquire", False), ("acquire", True, 0), ("release",), ("locked",))
PERMITS = pick(
    ("acquire", False),
    ("acquire", True, 0),
    ("release",),
    lambda rng: ("release", small(rng)),
    ("getvalue",),
)

OBJECTS: dict[str, tuple[Call, Callable[[Random], Call]]] = {
    "Counter": ((), NUMBER),
    "AtomicLong": ((7,), NUMBER),
    "AtomicReference": (
        (),
        pick(
            lambda rng: ("set", key(rng)),
            lambda rng: ("get_and_set", key(rng)),
            lambda rng: ("compare_and_set", key(rng), key(rng)),
            ("get",),
        ),
    ),
    "Barrier": ((2,), pick(("wait", 0), ("reset",), ("abort",))),
    "BoundedSemaphore": ((2,), PERMITS),
    "Condition": (
        (),
        pick(("acquire", False), ("release",), ("notify",), ("wait", 0), ("locked",)),
    ),
    "CountDownLatch": (
        (3,),
        pick(
            lambda rng: ("try_set", small(rng)),
            ("count_down",),
            ("wait", 0),
            ("getcount",),
        ),
    ),
    "DelayQueue": (
        (),
        pick(
            lambda rng: ("put", small(rng)),
            lambda rng: ("put", small(rng), 1_000_000),
            ("get", False),
            ("task_done",),
            ("qsize",),
        ),
    ),
    "DoubleBarrier": ((2,), pick(("enter", 0), ("leave", 0), ("n_within",))),
    "Election": (
        (),
        pick(
            lambda rng: ("campaign", key(rng), 0),
            lambda rng: ("proclaim", key(rng)),
            ("resign",),
            ("leader",),
        ),
    ),
    "Event": ((), pick(("set",), ("clear",), ("wait", 0), ("is_set",))),
    "Lock": ((), LOCK),
    "LockingQueue": (
        (),
        pick(
            lambda rng: ("put", small(rng)),
            ("put_all", [1, 2]),
            ("get", False),
            ("ack", LEASE),
            ("release", LEASE),
            ("holds", LEASE),
            ("qsize",),
        ),
    ),
    "Log": (
        (),
        pick(
            lambda rng: ("append", key(rng)),
            lambda rng: ("write", key(rng)),
            lambda rng: ("trim", small(rng)),
            ("first",),
            ("next",),
            lambda rng: ("read", small(rng), 5),
        ),
    ),
    "Keyspace": (
        (),
        pick(
            lambda rng: ("put", key(rng), key(rng)),
            lambda rng: ("get", key(rng)),
            lambda rng: ("delete", key(rng)),
            lambda rng: ("range", key(rng)),
        ),
    ),
    "Map": (
        (),
        pick(
            lambda rng: ("put", key(rng), small(rng)),
            lambda rng: ("put_if_absent", key(rng), small(rng)),
            lambda rng: ("compare_and_set", key(rng), small(rng), small(rng)),
            lambda rng: ("pop", key(rng), None),
            lambda rng: ("remove", key(rng)),
            ("items",),
            ("clear",),
        ),
    ),
    "Membership": (
        (),
        pick(
            lambda rng: ("add", key(rng)),
            lambda rng: ("join", key(rng)),
            lambda rng: ("leave", key(rng)),
            ("members",),
        ),
    ),
    "PriorityQueue": ((3,), QUEUE),
    "Queue": ((3,), QUEUE),
    "ReadWriteLock": (
        (),
        pick(
            ("acquire_read", False),
            ("acquire_write", True, 0),
            ("release_read",),
            ("release_write",),
            ("downgrade",),
            ("readers",),
        ),
    ),
    "RLock": ((), LOCK),
    "Semaphore": ((2,), PERMITS),
}

ACQUIRES = {"acquire", "acquire_read", "acquire_write", "campaign", "downgrade"}
"""Methods that return a fencing token, which counts as `True`."""


def class_of(kind: str, name: str) -> Any:
    return getattr(importlib.import_module(f"concoord.{kind}.{name.lower()}"), name)


class Callers:
    """Callers of one object. Each has its own thread, and the token of its latest lease."""

    def __init__(self, something: Any) -> None:
        self._object = something
        self._threads = [ThreadPoolExecutor(1) for _ in range(CALLERS)]
        self._leases = [-1] * CALLERS

    def start(self, caller: int, method: str, *args: Any) -> Future[Any]:
        return self._threads[caller].submit(self._outcome, caller, method, args)

    def call(self, caller: int, method: str, *args: Any) -> Any:
        return self.start(caller, method, *args).result(60)

    def _outcome(self, caller: int, method: str, args: tuple[Any, ...]) -> Any:
        args = tuple(self._leases[caller] if arg is LEASE else arg for arg in args)
        try:
            result = getattr(self._object, method)(*args)
        except Exception as error:
            return type(error), str(error)
        if isinstance(result, tuple) and method == "get":
            self._leases[caller], result = result
        return result is not False if method in ACQUIRES else result

    def close(self) -> None:
        for thread in self._threads:
            thread.shutdown(wait=False, cancel_futures=True)


class FailingCluster:
    """A cluster whose leader is repeatedly killed and restarted."""

    def __init__(self) -> None:
        self.cluster = Cluster(3)
        self.kills = 0
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._kill_leaders)

    def _kill_leaders(self) -> None:
        while not self._stop.wait(0.3):
            self.kill_leader()

    def kill_leader(self) -> None:
        leader: Replica = self.cluster.leader
        leader.kill()
        self.kills += 1
        leader.restart()

    def __enter__(self) -> FailingCluster:
        self.cluster.__enter__()
        return self

    def begin(self) -> None:
        self._thread.start()

    def end(self) -> None:
        self._stop.set()
        if self._thread.is_alive():
            self._thread.join()

    def __exit__(self, *_: object) -> None:
        self.end()
        self.cluster.__exit__(None, None, None)


@pytest.fixture(scope="module")
def failing_cluster() -> Iterator[FailingCluster]:
    with FailingCluster() as failing_cluster:
        failing_cluster.begin()
        yield failing_cluster


@pytest.fixture(scope="module")
def stable_cluster() -> Iterator[FailingCluster]:
    with FailingCluster() as failing_cluster:
        yield failing_cluster


@pytest.mark.parametrize("name", dict.fromkeys(["Lock", "Queue", "Map", *OBJECTS]))
@pytest.mark.long_after(5)
def test_replicated_object_returns_the_same_as_a_local_one_while_leaders_die(
    failing_cluster: FailingCluster, name: str
) -> None:
    made_with, calls = OBJECTS[name]
    session = Session(failing_cluster.cluster.address)
    proxy = class_of("proxy", name)(session=session, name="tested")
    proxy.__concoordinit__(*made_with)
    ours, theirs = Callers(proxy), Callers(class_of("object", name)(*made_with))
    rng = random.Random(SEED)
    seen = []
    kills = failing_cluster.kills
    # Continue until at least one leader has died.
    while len(seen) < CALLS or failing_cluster.kills < kills + 2:
        caller, call = rng.randrange(CALLERS), calls(rng)
        seen.append((caller, *call))
        assert ours.call(caller, *call) == theirs.call(caller, *call), seen
        time.sleep(0.005)
    for each in ours, theirs:
        each.close()
    session.close()


def test_each_built_in_object_with_a_module_file_is_tested() -> None:
    modules = {module.name for module in pkgutil.iter_modules(concoord.object.__path__)}
    examples = {file.stem for file in (ROOT / "examples").glob("*.py")}
    ready_made = {"jobpage", "jobs", "ratelimiter", "schedule", "storedjob", "_timetable"}
    ready_made |= {"_joblines", "_jobrecount", "_jobsteps", "_jobterms", "_migrations"}
    assert modules - examples - ready_made <= {name.lower() for name in OBJECTS}


Step = tuple[Any, ...]

WAITS: list[tuple[str, Call, list[Step], Step, list[Step], Any]] = [
    ("Lock", (), [(0, "acquire")], (1, "acquire"), [(0, "release")], True),
    ("RLock", (), [(0, "acquire")], (1, "acquire"), [(0, "release")], True),
    (
        "ReadWriteLock",
        (),
        [(0, "acquire_write")],
        (1, "acquire_read"),
        [(0, "release_write")],
        True,
    ),
    ("Semaphore", (1,), [(0, "acquire")], (1, "acquire"), [(0, "release")], True),
    ("BoundedSemaphore", (1,), [(0, "acquire")], (1, "acquire"), [(0, "release")], True),
    ("Event", (), [], (1, "wait"), [(0, "set")], True),
    (
        "Condition",
        (),
        [(1, "acquire")],
        (1, "wait"),
        [(0, "acquire"), (0, "notify"), (0, "release")],
        True,
    ),
    ("Barrier", (2,), [], (1, "wait"), [(0, "wait")], 0),
    ("DoubleBarrier", (2,), [], (1, "enter"), [(0, "enter")], True),
    ("CountDownLatch", (1,), [], (1, "wait"), [(0, "count_down")], True),
    ("Queue", (), [], (1, "get"), [(0, "put", "x")], "x"),
    ("Queue", (1,), [(0, "put", "x")], (1, "put", "y"), [(0, "get")], None),
    ("Queue", (), [(0, "put", "x"), (0, "get")], (1, "join"), [(0, "task_done")], None),
    ("PriorityQueue", (), [], (1, "get"), [(0, "put", 3)], 3),
    ("DelayQueue", (), [], (1, "get"), [(0, "put", "x", 0.2)], "x"),
    ("LockingQueue", (), [], (1, "get"), [(0, "put", "x")], "x"),
    ("Election", (), [(0, "campaign", "a")], (1, "campaign", "b"), [(0, "resign")], True),
]


@pytest.mark.parametrize(
    ("name", "made_with", "before", "waits", "wakes", "gets"),
    WAITS,
    ids=[f"{name}.{waits[1]}" for name, _, _, waits, _, _ in WAITS],
)
def test_parked_call_survives_the_death_of_the_leader(
    stable_cluster: FailingCluster,
    name: str,
    made_with: Call,
    before: list[Step],
    waits: Step,
    wakes: list[Step],
    gets: Any,
) -> None:
    session = Session(stable_cluster.cluster.address)
    proxy = class_of("proxy", name)(session=session, name=f"waits for {waits[1]} {made_with}")
    proxy.__concoordinit__(*made_with)
    callers = Callers(proxy)
    for step in before:
        callers.call(*step)
    waiting = callers.start(*waits)
    while proxy._client.call("__concoorddescribe__")["parked"] != 1:
        assert not waiting.done(), waiting.result()
        time.sleep(0.01)
    stable_cluster.kill_leader()
    assert not waiting.done()
    for step in wakes:
        callers.call(*step)
    assert waiting.result(60) == gets
    callers.close()
    session.close()
