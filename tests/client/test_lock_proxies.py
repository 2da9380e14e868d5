"""Locks that several processes use: holders, waiters and lost locks."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import queue
import signal
import subprocess
import sys
import threading
from typing import TYPE_CHECKING

import pytest
from support.stopwatch import takes_less_than

from concoord import Session, aio, exception
from concoord.object.lock import Lock as LocalLock
from concoord.proxy.condition import Condition
from concoord.proxy.counter import Counter
from concoord.proxy.lock import Lock
from concoord.proxy.semaphore import Semaphore

if TYPE_CHECKING:
    from support.cluster import Cluster

COUNTER = "concoord.object.counter.Counter"

HOLDER = """
import sys
from concoord.proxy.counter import Counter
from concoord.proxy.lock import Lock
lock = Lock(sys.argv[1], name="deploy")
counter = Counter(session=lock.session, name="hits")
lock.acquire()
late = counter.guarded_by(lock)
print("held", flush=True)
sys.stdin.readline()
try:
    late.increment()
except Exception as error:
    print(type(error).__name__, flush=True)
try:
    lock.release()
except Exception as error:
    print(type(error).__name__, flush=True)
"""


WITHIN = """
import sys
from concoord.proxy.counter import Counter
from concoord.proxy.lock import Lock
def attempt(call):
    try:
        call()
    except Exception as error:
        print(type(error).__name__, flush=True)
    else:
        print("done", flush=True)
lock = Lock(sys.argv[1], name="deploy")
def within():
    with lock:
        print("held", flush=True)
        sys.stdin.readline()
        attempt(lock.locked)
        attempt(lock.locked)
attempt(within)
attempt(lock.release)
"""

ASYNC = """
import asyncio, sys
from concoord.aio import Lock
async def attempt(awaitable):
    try:
        await awaitable
    except Exception as error:
        print(type(error).__name__, flush=True)
    else:
        print("done", flush=True)
async def work():
    lock = Lock(sys.argv[1], name="deploy")
    async def within():
        async with lock:
            print("held", flush=True)
            sys.stdin.readline()
            await attempt(lock.locked())
            await attempt(lock.locked())
    await attempt(within())
    await attempt(lock.release())
asyncio.run(work())
"""


def hold(bootstrap: str, program: str = HOLDER) -> subprocess.Popen[str]:
    """Start another process that acquires the lock."""
    holder = subprocess.Popen(
        [sys.executable, "-c", program, bootstrap],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert holder.stdout.readline() == "held\n"
    return holder


def end(process: subprocess.Popen[str]) -> None:
    process.kill()
    process.wait()
    process.stdin.close()
    process.stdout.close()


def test_objects_with_different_names_share_a_session(shared: Cluster) -> None:
    with Counter(shared.bootstrap) as counter:
        counter.increment()
        named = Counter(session=counter.session, name="other")
        assert (counter.getvalue(), named.getvalue()) == (1, 0)
        named.increment(5)
        assert (counter.getvalue(), named.getvalue()) == (1, 5)
        assert named.session.number == counter.session.number
        assert named.session.state == "connected"
    assert named.session.state == "closed"
    session = Session(shared.bootstrap)
    assert Counter(session=session, name="other").getvalue() == 5
    session.close()


def test_two_clients_contend_for_a_lock(shared: Cluster) -> None:
    first = Lock(shared.bootstrap, name="deploy")
    second = Lock(shared.bootstrap, name="deploy")
    assert first.acquire()
    token = first.token
    assert not second.acquire(blocking=False)
    assert not second.acquire(timeout=0.2)
    got = threading.Event()
    waiter = threading.Thread(target=lambda: second.acquire() and got.set())
    waiter.start()
    first.release()
    assert got.wait(20)
    waiter.join()
    with pytest.raises(RuntimeError, match="holds no lock"):
        _ = second.token  # the other thread holds it
    second.release()
    with first as newer:
        assert newer > token
    with pytest.raises(RuntimeError, match="release unlocked lock"):
        first.release()
    first.close()
    second.close()


def test_semaphore_behaves_as_in_the_tutorial_of_2012(cluster: Cluster) -> None:
    cluster.start("concoord.object.semaphore.Semaphore")
    semaphore = Semaphore(cluster.bootstrap)
    semaphore.__concoordinit__(2)
    assert [semaphore.acquire(), semaphore.acquire()] == [True, True]
    assert semaphore.text() == "<DSemaphore count=0>"


def test_multiprocessing_child_releases_its_locks_at_exit(shared: Cluster) -> None:
    lock = Lock(shared.bootstrap, name="child")
    kept: list[Lock] = []

    def child() -> None:
        # Keep a reference to the proxy until the process has ended.
        kept.append(Lock(shared.bootstrap, name="child"))
        kept[0].acquire()

    process = multiprocessing.get_context("fork").Process(target=child)
    process.start()
    process.join()
    assert lock.acquire(timeout=5)
    lock.close()


def test_calls_cannot_be_guarded_by_a_lost_lock(shared: Cluster) -> None:
    lock, counter = Lock(shared.bootstrap, name="lost"), Counter(shared.bootstrap)
    lock.acquire()
    lock.close()
    for _ in range(2):
        with pytest.raises(exception.LockLost):
            counter.guarded_by(lock)
    counter.close()


def test_guarded_calls_are_refused_once_the_lock_is_released(shared: Cluster) -> None:
    with Counter(shared.bootstrap) as counter:
        lock = Lock(session=counter.session, name="deploy")
        with lock:
            guarded = counter.guarded_by(lock)
            guarded.increment()
        with pytest.raises(exception.FenceError):
            guarded.increment()
        with pytest.raises(exception.FenceError):
            guarded.getvalue()
        with pytest.raises(RuntimeError, match="holds no lock"):
            counter.guarded_by(lock)
        assert counter.getvalue() == 1


def test_lock_of_a_killed_process_goes_to_the_next_waiter(cluster: Cluster) -> None:
    cluster.start(COUNTER, 1, "--session-timeout", "3")
    holder = hold(cluster.bootstrap)
    lock = Lock(cluster.bootstrap, name="deploy")
    try:
        # At most a second after the session timeout.
        with takes_less_than(3 + 1):
            holder.kill()
            assert lock.acquire()
    finally:
        end(holder)
        lock.close()


def test_holder_suspended_beyond_the_session_timeout_is_fenced_and_gets_lock_lost(
    cluster: Cluster,
) -> None:
    cluster.start(COUNTER, 1, "--session-timeout", "2")
    holder = hold(cluster.bootstrap)
    lock = Lock(cluster.bootstrap, name="deploy")
    try:
        holder.send_signal(signal.SIGSTOP)
        assert lock.acquire()
        holder.send_signal(signal.SIGCONT)
        holder.stdin.write("go on\n")
        holder.stdin.flush()
        assert holder.stdout.readline() == "FenceError\n"
        assert holder.stdout.readline() == "LockLost\n"
        assert Counter(session=lock.session, name="hits").getvalue() == 0
        assert lock.locked()
    finally:
        end(holder)
        lock.close()


@pytest.mark.parametrize("program", [WITHIN, ASYNC], ids=["with", "async with"])
def test_former_holder_never_releases_the_lock_of_the_current_one(
    cluster: Cluster, program: str
) -> None:
    cluster.start(COUNTER, 1, "--session-timeout", "2")
    holder = hold(cluster.bootstrap, program)
    rival = Lock(cluster.bootstrap, name="deploy")
    third = Lock(cluster.bootstrap, name="deploy")
    hits = Counter(session=rival.session, name="hits")
    try:
        holder.send_signal(signal.SIGSTOP)
        with rival:
            late = hits.guarded_by(rival)
            holder.send_signal(signal.SIGCONT)
            holder.stdin.write("go on\n")
            holder.stdin.flush()
            states = [holder.stdout.readline().strip() for _ in range(4)]
            assert states == ["LockLost", "done", "LockLost", "RuntimeError"], (
                "at the first call, and at the end of the block"
            )
            late.increment()
            assert not third.acquire(blocking=False), "the lock has two holders"
    finally:
        end(holder)
        third.close()


def test_condition_wait_returns_with_a_new_token(shared: Cluster) -> None:
    ready = Condition(shared.bootstrap, name="ready")
    other = Condition(shared.bootstrap, name="ready")
    hits = Counter(session=ready.session, name="hits")

    def notify() -> None:
        with other:
            other.notify()

    with ready as token, ready:
        before = hits.guarded_by(ready)
        notifier = threading.Thread(target=notify)
        notifier.start()
        assert ready.wait(20)
        assert ready.token > token
        with pytest.raises(exception.FenceError):
            before.increment()
        hits.guarded_by(ready).increment()
    notifier.join()
    with other:
        pass
    ready.close()
    other.close()


def test_interrupted_condition_wait_does_not_keep_the_lock(shared: Cluster) -> None:
    ready = Condition(shared.bootstrap, name="ready")
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    timer = threading.Timer(0.5, os.kill, (os.getpid(), signal.SIGINT))
    timer.start()
    with pytest.raises(KeyboardInterrupt), ready, ready:
        ready.wait()
    timer.join()
    signal.signal(signal.SIGINT, before)
    other = Condition(shared.bootstrap, name="ready")
    assert other.acquire(timeout=20)
    other.release()
    ready.close()
    other.close()


def test_condition_wait_of_a_task_returns_with_a_new_token(shared: Cluster) -> None:

    async def work() -> None:
        ready = aio.Condition(shared.bootstrap, name="ready")
        waiting = asyncio.Event()

        async def wait() -> bool:
            async with ready as token:
                waiting.set()
                assert await ready.wait()
                assert ready.token > token
                return True

        waiter = asyncio.create_task(wait())
        given_up = asyncio.create_task(wait())
        await waiting.wait()
        async with ready:
            pass
        given_up.cancel()
        with pytest.raises(asyncio.CancelledError):
            await given_up
        while not waiter.done():
            async with ready:
                await ready.notify()
        assert await waiter
        assert not await ready.locked()
        await ready.close()

    asyncio.run(work())


def test_holder_keeps_the_lock_while_it_reconnects(cluster: Cluster) -> None:
    cluster.start(COUNTER, 3)
    lock = Lock(cluster.bootstrap, name="deploy")
    with lock as token:
        leader = cluster.addresses.index(cluster.status(0)["leader"])
        cluster.kill(leader)
        assert lock.locked()
        assert (lock.token, lock.lost) == (token, False)
        rival = Lock(cluster.bootstrap, name="deploy")
        assert not rival.acquire(blocking=False)
    assert rival.acquire(timeout=20)
    rival.close()
    lock.close()


def test_session_reports_its_state(cluster: Cluster) -> None:
    cluster.start(COUNTER, 1, "--session-timeout", "2")
    session = Session(cluster.bootstrap, timeout=20)
    states: queue.Queue[str] = queue.Queue()
    assert session.state == "none"
    session.on_change(states.put)
    Counter(session=session).increment()
    assert states.get(timeout=20) == "connected"
    assert not session.lost_event.is_set()
    cluster.replicas[0].send_signal(signal.SIGSTOP)
    try:
        seen = [states.get(timeout=20)]
        while seen[-1] != "lost":
            seen.append(states.get(timeout=20))
        assert session.lost_event.wait(20)
    finally:
        cluster.replicas[0].send_signal(signal.SIGCONT)
    assert states.get(timeout=20) in ("connected", "reconnecting")
    session.close()
    while states.get(timeout=20) != "closed":
        pass
    assert session.lost_event.is_set()


def test_on_lost_is_called_when_the_session_is_lost(cluster: Cluster) -> None:
    cluster.start(COUNTER, 1, "--session-timeout", "2")
    was_called = threading.Event()
    lock = Lock(cluster.bootstrap, name="deploy", timeout=20, on_lost=was_called.set)
    lock.acquire()
    assert not lock.lost
    cluster.replicas[0].send_signal(signal.SIGSTOP)
    try:
        assert was_called.wait(20)
        assert lock.lost
        assert lock.lost_event.is_set()
        assert lock.session.state == "lost"
    finally:
        cluster.replicas[0].send_signal(signal.SIGCONT)
    lock.close()


def test_on_lost_of_an_asyncio_proxy_is_called_too(cluster: Cluster) -> None:
    cluster.start(COUNTER, 1, "--session-timeout", "2")
    was_called = threading.Event()
    lock = aio.Lock(cluster.bootstrap, name="deploy", timeout=20, on_lost=was_called.set)
    asyncio.run(lock.acquire())
    cluster.kill(0)
    assert was_called.wait(20)
    assert lock.lost


def test_ctrl_c_removes_the_call_from_the_wait_queue(shared: Cluster) -> None:
    first = Lock(shared.bootstrap, name="deploy")
    second = Lock(shared.bootstrap, name="deploy")
    first.acquire()
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    timer = threading.Timer(0.5, os.kill, (os.getpid(), signal.SIGINT))
    timer.start()
    with pytest.raises(KeyboardInterrupt):
        second.acquire()
    timer.join()
    signal.signal(signal.SIGINT, before)
    first.release()
    assert first.acquire(timeout=20), "the interrupted call is still in the queue"
    first.release()
    first.close()
    second.close()


def test_local_lock_behaves_like_threading_lock() -> None:
    lock = LocalLock()
    assert lock.acquire() is True
    assert lock.acquire(blocking=False) is False
    assert lock.acquire(timeout=0.05) is False
    got = threading.Event()

    def take() -> None:
        with lock:
            got.set()

    waiter = threading.Thread(target=take)
    waiter.start()
    lock.release()
    assert got.wait(20)
    waiter.join()
    assert not lock.locked()
    with pytest.raises(RuntimeError, match="release unlocked lock"):
        lock.release()
