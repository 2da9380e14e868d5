"""CPython's own tests of `threading`, run with proxies that threads share."""

from __future__ import annotations

import itertools
import unittest
from typing import TYPE_CHECKING, Any

import pytest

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

# Many of these tests expect that other threads continue within a fraction of a second.
pytestmark = pytest.mark.alone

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


def suite(name: str, **types: Any) -> Any:
    """Return the test class of that name, with the excluded tests skipped."""
    base = getattr(lock_tests, name)
    skipped = {
        test: unittest.skip(reason)(getattr(base, test))
        for test, reason in EXCLUDED[name].items()
        if hasattr(base, test)
    }
    return type(name, (base,), {**types, **skipped, "__module__": __name__})


LockTests = suite("LockTests", locktype=factory(Lock))
RLockTests = suite("RLockTests", locktype=factory(RLock))
EventTests = suite("EventTests", eventtype=factory(Event))
ConditionTests = suite("ConditionTests", condtype=factory(Condition))
SemaphoreTests = suite("SemaphoreTests", semtype=factory(Semaphore))
BoundedSemaphoreTests = suite("BoundedSemaphoreTests", semtype=factory(BoundedSemaphore))
BarrierTests = suite("BarrierTests", barriertype=factory(Barrier))
