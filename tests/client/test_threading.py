"""CPython's own tests of `threading`, run with proxies that threads share."""

from __future__ import annotations

import itertools
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import pytest
from support.stopwatch import Stopwatch
from support.waiting import until

from concoord import Session
from concoord.proxy.barrier import Barrier
from concoord.proxy.boundedsemaphore import BoundedSemaphore
from concoord.proxy.condition import Condition
from concoord.proxy.event import Event
from concoord.proxy.lock import Lock
from concoord.proxy.rlock import RLock
from concoord.proxy.semaphore import Semaphore
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

lock_tests = pytest.importorskip(
    "test.lock_tests", reason="Python's own tests are not installed (Debian: libpython3-testsuite)"
)

REPR = "the repr of a proxy contains its name and replicas, but not its state"
FORK = "_at_fork_reinit is private to CPython; test_interrupts.py tests forks"
PRIVATE = "a private method of threading.RLock"
EXCLUDED = {
    "LockTests": {"test_repr": REPR, "test_locked_repr": REPR, "test_at_fork_reinit": FORK},
    "RLockTests": {
        "test_repr": REPR,
        "test_locked_repr": REPR,
        "test_release_save_unacquired": PRIVATE,
        "test_recursion_count": PRIVATE,
        "test__is_owned": PRIVATE,
    },
    "EventTests": {"test_repr": REPR, "test_at_fork_reinit": FORK},
    "ConditionTests": {
        "test_acquire": "a replicated condition can't use a lock of this process",
    },
    "SemaphoreTests": {"test_repr": REPR},
    "BoundedSemaphoreTests": {"test_repr": REPR},
    "BarrierTests": {
        "test_repr": REPR,
        "test_action": "replicas don't run functions of their clients",
    },
}
"""Tests that do not apply to proxies, with the reason."""

NAMES = itertools.count()

PATIENCE = 60
"""A timeout in seconds that only failing tests reach."""


class Shared:
    """The session of all proxies in this module."""

    session: Session


@pytest.fixture(scope="module", autouse=True)
def session() -> Iterator[None]:
    with Cluster(1) as cluster:
        Shared.session = Session(cluster.address)
        yield
        Shared.session.close()


def factory(proxy: Any) -> Any:
    """Return a function that creates a new object, with the arguments of Python's class."""

    def make(*args: Any, **kwargs: Any) -> Any:
        instance = proxy(session=Shared.session, name=f"threading {next(NAMES)}")
        if args or kwargs:
            instance.__concoordinit__(*args, **kwargs)
        return instance

    return staticmethod(make)


class Patient:
    """Keeps a test of CPython from failing because the machine is busy."""

    def run(self, result: Any = None) -> Any:
        with Stopwatch() as self.watch:
            return super().run(result)

    def assertTimeout(self, actual: float, expected: float) -> None:  # noqa: N802 - of CPython
        assert expected * 0.6 <= actual < expected * 10 + self.watch.delay


def set_and_clear(self: Any) -> None:
    """CPython's test sleeps, and then assumes that its threads wait."""
    event = self.eventtype()
    with ThreadPoolExecutor() as threads:
        waits = [threads.submit(event.wait, PATIENCE) for _ in range(5)]
        until(lambda: event._call("__concoorddescribe__")["parked"] == len(waits))
        event.set()
        event.clear()
        assert [it.result() for it in waits] == [True] * len(waits)


def barrier_timeout(self: Any) -> None:
    """CPython's test lets the late thread sleep. Here it comes after the others have given up."""
    self.run_threads(self.barrier.wait)
    assert_timeout_breaks(self.barrier, 0.5)


def default_barrier_timeout(self: Any) -> None:
    """In some versions, CPython's test first needs all threads to meet within this timeout."""
    with Stopwatch() as watch:
        assert_timeout_breaks(self.barriertype(self.N, timeout=0.1))
    assert watch.elapsed >= 0.1


def assert_timeout_breaks(barrier: Barrier, *timeout: float) -> None:
    with ThreadPoolExecutor() as threads:
        waits = [threads.submit(barrier.wait, *timeout) for _ in range(barrier.parties - 1)]
        for wait in waits:
            assert isinstance(wait.exception(PATIENCE / 2), threading.BrokenBarrierError)
    with pytest.raises(threading.BrokenBarrierError):
        barrier.wait(*timeout)


def suite(name: str, **attributes: Any) -> Any:
    """Return the test class of that name, with the excluded tests skipped."""
    base = getattr(lock_tests, name)
    skipped = {
        test: unittest.skip(reason)(getattr(base, test))
        for test, reason in EXCLUDED[name].items()
        if hasattr(base, test)
    }
    return type(name, (Patient, base), {**attributes, **skipped, "__module__": __name__})


LockTests = suite("LockTests", locktype=factory(Lock))
RLockTests = suite("RLockTests", locktype=factory(RLock))
EventTests = suite("EventTests", eventtype=factory(Event), test_set_and_clear=set_and_clear)
ConditionTests = suite("ConditionTests", condtype=factory(Condition))
SemaphoreTests = suite("SemaphoreTests", semtype=factory(Semaphore))
BoundedSemaphoreTests = suite("BoundedSemaphoreTests", semtype=factory(BoundedSemaphore))
BarrierTests = suite(
    "BarrierTests",
    barriertype=factory(Barrier),
    defaultTimeout=PATIENCE,
    test_timeout=barrier_timeout,
    test_default_timeout=default_barrier_timeout,
)
