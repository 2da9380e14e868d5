"""Closing a proxy ends its session only if the proxy owns it."""

from __future__ import annotations

import asyncio
import copy
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest
from support.waiting import until

import concoord
from concoord import aio, proxy
from concoord._client.builtin_objects import roles_by_name
from concoord.aio import ratelimiter as aio_ratelimiter
from concoord.exception import ClosedError, LockLost
from concoord.proxy.ratelimiter import RateLimiter
from concoord.proxy.schedule import Schedule
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

HELD = ["Lock", "RLock", "Semaphore", "BoundedSemaphore", "Condition", "Election", "ReadWriteLock"]
RELEASE_METHODS = {cls: roles_by_name(cls).release_methods for cls in HELD}
ACQUISITIONS = [(cls, method) for cls, methods in RELEASE_METHODS.items() for method in methods]


class Door:
    """A class with its own method `close`."""

    def __init__(self):
        self.closings = 0

    def close(self):
        self.closings += 1
        return self.closings


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, [Door, Schedule, RateLimiter]) as cluster:
        yield cluster


@pytest.fixture
def shared(cluster, request):
    """The arguments of a borrower. Its session holds a lock, which must outlast the test."""
    owner = proxy.Lock(cluster.address, name=f"owner of {request.node.name}")
    with owner:
        yield {"session": owner.session, "name": request.node.name}
    owner.close()


def is_held(cls: str, shared: dict) -> bool:
    return bool(getattr(proxy, cls)(**shared).holders())


@pytest.mark.parametrize("cls", [proxy.Counter, proxy.Map, proxy.Queue, concoord.proxy_for(Door)])
def test_with_closes_a_borrower_and_not_its_session(shared, cls):
    with cls(**shared) as borrower:
        borrower.holders()
    concoord.close(borrower)
    with pytest.raises(ClosedError):
        borrower.holders()
    assert shared["session"].state == "connected"


def test_closed_borrowers_of_all_other_kinds_refuse_calls(shared):
    limiter = RateLimiter(**shared, rate=1)
    lock, counter = proxy.Lock(**shared), proxy.Counter(**shared)
    with lock, counter.guarded_by(lock) as guarded:
        guarded.increment()
    schedule = Schedule(**shared, every=3600)
    for call in limiter.acquire, guarded.increment, schedule.take, schedule.next_due:
        call.__self__.close()
        with pytest.raises(ClosedError):
            call()
    assert counter.getvalue() == 1


def test_owner_ends_the_session_of_its_borrowers(cluster):
    owner = proxy.Counter(cluster.address)
    lock = proxy.Lock(session=owner.session, name="borrowed from an owner")
    lock.acquire()
    rival = copy.copy(lock)
    owner.close()
    assert lock.lost
    assert rival.acquire(timeout=20)
    # A copy has connected by itself.
    session = rival.session
    rival.close()
    assert session.state == "closed"


def test_session_ends_with_its_last_user(cluster, shared):
    members = proxy.Membership(session=concoord.Session(cluster.address), name=shared["name"])
    members.join("ann")
    members.close()
    until(lambda: not proxy.Membership(**shared).members())


@pytest.mark.parametrize(("cls", "acquire"), ACQUISITIONS)
def test_closing_borrower_releases_what_it_has_acquired(shared, cls, acquire):
    borrower = getattr(proxy, cls)(**shared)
    for _ in range(2 if cls == "RLock" else 1):
        getattr(borrower, acquire)()
    assert is_held(cls, shared)
    borrower.close()
    assert not is_held(cls, shared)
    # A release must not reach the cluster either: it would free the lock of the next holder.
    for method in acquire, RELEASE_METHODS[cls][acquire], "__enter__", "text":
        with pytest.raises(ClosedError):
            getattr(borrower, method)()
    assert not hasattr(borrower, "missing")


def test_closing_borrower_keeps_what_the_thread_held_before(shared):
    with proxy.Lock(**shared):
        second = proxy.Lock(**shared)
        assert not second.acquire(blocking=False)
        second.close()
        assert is_held("Lock", shared)


def test_other_thread_keeps_the_lock_of_a_closed_borrower_and_releases_it(shared):
    lock = proxy.Lock(**shared)
    with lock:
        closer = threading.Thread(target=lock.close)
        closer.start()
        closer.join()
        assert is_held("Lock", shared)
    assert not is_held("Lock", shared)
    with pytest.raises(ClosedError):
        lock.acquire()


def test_closed_borrower_still_reports_a_lost_lock(cluster, shared):
    lock, rival = proxy.Lock(**shared), proxy.Lock(cluster.address, name=shared["name"])
    lock.acquire()
    rival.__concoordinit__()
    with ThreadPoolExecutor() as threads, rival:
        threads.submit(lock.close).result()
        with pytest.raises(LockLost):
            lock.release()
    rival.close()


def test_closing_a_borrowed_schedule_ends_run_forever(shared):
    schedule, other = Schedule(**shared, every=1e9), Schedule(**shared)
    with ThreadPoolExecutor() as threads:
        worker = threads.submit(schedule.run_forever, print)
        until(lambda: other.text().endswith("1 waiting"))
        schedule.close()
        worker.result(20)
    assert other.text().endswith("0 waiting")


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_closing_a_borrowed_schedule_gives_up_its_run_except_in_a_child(shared):
    schedule, other = Schedule(**shared, every=0.01), Schedule(**shared)
    schedule.take().complete()
    run = schedule.take()
    assert len(schedule._calls.open_requests) == 1
    if (child := os.fork()) == 0:
        try:
            schedule.close()
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    assert other.take(timeout=0) is None
    schedule.close()
    with other.take(timeout=20) as again:
        assert (again.due, again.attempt, again.failures) == (run.due, 2, 0)
        with pytest.raises(LockLost):
            run.complete()


def test_async_with_closes_a_borrower_and_not_its_session(shared):
    async def main():
        lock, counter = aio.Lock(**shared), aio.Counter(**shared)
        async with aio.proxy_for(Door)(**shared) as door:
            assert await door.close() == 1
        async with aio.Map(session=counter) as items:
            await items.size()
        limiter = aio_ratelimiter.RateLimiter(**shared, rate=1000)
        async with lock, counter.guarded_by(lock) as guarded:
            await guarded.increment()
            await limiter.guarded_by(lock).acquire()
            await concoord.guarded_by(limiter, lock).acquire()
        await limiter.close()
        for call in door.close, items.size, guarded.increment, limiter.acquire:
            with pytest.raises(ClosedError):
                await call()
        assert await counter.getvalue() == 1
        # The end of the block did not call the object's own `close`.
        assert await aio.proxy_for(Door)(**shared).close() == 2

    asyncio.run(main())


def test_async_with_ends_an_own_session(cluster):
    async def main():
        async with aio.proxy_for(Door)(cluster.address, name="own") as door:
            borrower = aio.Counter(session=door)
            await borrower.getvalue()
        assert borrower.state == "closed"

    asyncio.run(main())


@pytest.mark.parametrize(("cls", "acquire"), ACQUISITIONS)
def test_closing_async_borrower_releases_what_it_has_acquired(shared, cls, acquire):
    borrower = getattr(aio, cls)(**shared)

    async def main():
        await getattr(borrower, acquire)()
        await getattr(aio, cls)(**shared).close()
        assert is_held(cls, shared)
        await borrower.close()
        assert not is_held(cls, shared)
        for method in acquire, RELEASE_METHODS[cls][acquire]:
            with pytest.raises(ClosedError):
                await getattr(borrower, method)()

    asyncio.run(main())
    assert borrower.state == "closed"


def test_other_task_keeps_the_lock_of_a_closed_borrower_and_releases_it(shared):
    async def main():
        lock = aio.Lock(**shared)
        async with lock:
            await asyncio.create_task(lock.close())
            assert is_held("Lock", shared)
        assert not is_held("Lock", shared)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("cls", "name", "value"),
    [
        (proxy.Counter, "timeout", 5),
        (Schedule, "timeout", "5s"),
        (aio.Lock, "timeout", 5),
        (aio.Lock, "bootstrap", "127.0.0.1:1"),
    ],
)
def test_borrower_refuses_an_argument_that_contradicts_its_session(cluster, cls, name, value):
    with proxy.Counter(cluster.address, timeout=20) as owner:
        cls(session=owner.session)
        cls(session=owner.session, timeout="20s")
        with pytest.raises(ValueError, match=f"{name} .* session"):
            cls(session=owner.session, **{name: value})
