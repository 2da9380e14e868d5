"""Objects that are created with the arguments of the first proxy."""

from __future__ import annotations

import asyncio
import contextlib
import multiprocessing
import pickle
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest
import tencounter
from support.cluster import Cluster as Replicas
from support.paths import CONCOORD

import concoord
from concoord import aio
from concoord.exception import ConcoordError, ConcoordWarning, FenceError, LimitError, LockLost
from concoord.proxy.barrier import Barrier
from concoord.proxy.boundedsemaphore import BoundedSemaphore
from concoord.proxy.counter import Counter
from concoord.proxy.lock import Lock
from concoord.proxy.semaphore import Semaphore
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture(scope="module")
def replica() -> Iterator[Replicas]:
    with Replicas() as cluster:
        cluster.start("tencounter.TenCounter")
        yield cluster


@pytest.fixture
def former(replica: Replicas, request) -> Iterator[Semaphore]:
    """A client that holds the only permit of a semaphore."""
    with contextlib.closing(Semaphore(replica.bootstrap, name=request.node.name, value=1)) as it:
        it.acquire()
        yield it


@pytest.fixture
def present(replica: Replicas, request, former) -> Iterator[Semaphore]:
    """A second client, which has reset the semaphore of `former` and holds its new permit."""
    with contextlib.closing(Semaphore(replica.bootstrap, name=request.node.name)) as it:
        it.__concoordinit__(value=1)
        it.acquire()
        yield it


def test_release_after_a_reset_frees_no_permit(former, present) -> None:
    with pytest.raises(LockLost):
        former.release()
    assert not former.acquire(blocking=False)
    present.release()
    assert former.acquire(blocking=False)
    former.release()
    assert former.getvalue() == 1


@pytest.mark.filterwarnings("error::concoord.exception.ConcoordWarning")
@pytest.mark.parametrize("cls", [Semaphore, BoundedSemaphore])
def test_release_for_another_caller_after_a_reset_warns(replica: Replicas, cls) -> None:
    former = cls(replica.bootstrap, name="handed over", value=2)
    present = cls(replica.bootstrap, name="handed over")
    former.acquire()
    present.__concoordinit__(value=2)
    with present:
        pass
    with ThreadPoolExecutor(1) as other_thread:
        present.acquire()
        with pytest.warns(ConcoordWarning, match="a permit too many"):
            other_thread.submit(former.release).result()
        # Once the client with the lost permit is closed, no release can be meant for that permit.
        # So the next release from another thread gives no warning.
        former.close()
        present.acquire()
        other_thread.submit(present.release).result()
    present.close()


@pytest.mark.filterwarnings("error::concoord.exception.ConcoordWarning")
@pytest.mark.parametrize("erase", [False, True])
def test_removal_of_a_semaphore_warns_if_a_permit_is_in_use(replica: Replicas, erase) -> None:
    semaphore = Semaphore(replica.bootstrap, name=f"removed {erase}", value=2)
    assert concoord.remove(semaphore, erase=erase)
    semaphore.acquire()
    with pytest.warns(ConcoordWarning, match="still in use"):
        assert concoord.remove(semaphore, erase=erase)
    semaphore.release()
    assert concoord.remove(semaphore, erase=erase)
    assert semaphore.getvalue() == 2
    semaphore.close()


@pytest.mark.filterwarnings("error::concoord.exception.ConcoordWarning")
def test_reset_warns_if_it_forgets_permits_of_a_running_program(replica: Replicas) -> None:
    ended = Semaphore(replica.bootstrap, name="many", value=1)
    running = Semaphore(replica.bootstrap, name="many")
    ended.acquire()
    running.__concoordinit__(value=1000)
    ended.close()
    for _ in range(1000):
        running.acquire()
    running.__concoordinit__(value=1)
    running.acquire()
    with pytest.raises(ValueError, match="must be >= 0"):
        running.__concoordinit__(value=-1)
    with pytest.warns(ConcoordWarning, match="forgets the oldest"):
        running.__concoordinit__(value=1)
    running.close()


@pytest.mark.filterwarnings("error::concoord.exception.ConcoordWarning")
def test_release_that_names_its_permit_gives_no_warning(present) -> None:
    with ThreadPoolExecutor(1) as other_thread:
        other_thread.submit(present.guarded_by(present, present.token).release).result()
    assert present.getvalue() == 1


def test_release_gives_back_the_permit_that_guards_it(replica: Replicas) -> None:
    own = Semaphore(replica.bootstrap, name="chosen", value=3)
    other = Semaphore(replica.bootstrap, name="chosen")

    def guarded_by_new_permit(holder):
        holder.acquire()
        return own.guarded_by(holder)

    first, latest, foreign = map(guarded_by_new_permit, [own, own, other])
    for released in first, foreign:
        released.release()
        with pytest.raises(FenceError):
            released.release()
    with pytest.raises(ValueError, match="only if a call releases one"):
        first.release(2)
    with latest:
        pass
    assert latest.getvalue() == 2
    assert not own.lost
    own.release()
    with pytest.raises(FenceError):
        latest.getvalue()
    own.close()
    other.close()


def test_guarded_release_after_a_reset_is_fenced_and_a_plain_one_reports_the_loss(replica) -> None:
    semaphore = Semaphore(replica.bootstrap, name="fenced", value=1)
    semaphore.acquire()
    guarded = semaphore.guarded_by(semaphore)
    semaphore.__concoordinit__(value=1)
    with pytest.raises(FenceError):
        guarded.release()
    with pytest.raises(LockLost):
        semaphore.release()
    semaphore.release()
    assert semaphore.getvalue() == 2
    semaphore.close()


def test_fenced_release_of_several_permits_reports_their_loss(replica: Replicas) -> None:
    semaphore = Semaphore(replica.bootstrap, name="inherited", value=1)
    semaphore.acquire()
    guarded = semaphore.guarded_by(Lock(session=semaphore.session), 1)

    def release_in_child():
        with pytest.raises(LockLost):
            guarded.release(2)

    child = multiprocessing.get_context("fork").Process(target=release_in_child)
    child.start()
    child.join()
    assert child.exitcode == 0
    semaphore.close()


def test_async_block_releases_its_own_permit_whatever_guards_it(replica: Replicas) -> None:
    async def main():
        semaphore = aio.Semaphore(replica.bootstrap, name="block", value=2)
        await semaphore.acquire()
        guarded = semaphore.guarded_by(semaphore)
        async with guarded:
            pass
        assert await guarded.getvalue() == 1
        await semaphore.close()

    asyncio.run(main())


def test_release_under_an_old_token_leaves_the_lock_held(replica: Replicas) -> None:
    lock = Lock(replica.bootstrap, name="late")
    with lock:
        late = lock.guarded_by(lock)
    with lock:
        with pytest.raises(FenceError):
            late.release()
        assert lock.locked()
        assert not lock.lost
    lock.close()


def test_refused_release_after_a_reset_gives_no_warning(replica: Replicas, recwarn) -> None:
    former = BoundedSemaphore(replica.bootstrap, name="refused", value=1)
    present = BoundedSemaphore(replica.bootstrap, name="refused")
    former.acquire()
    present.__concoordinit__(value=1)
    with pytest.raises(ValueError, match="too many times"):
        present.release()
    assert not recwarn
    former.close()
    present.close()


def test_release_of_more_than_the_own_permits_after_a_reset_warns(present) -> None:
    with pytest.warns(ConcoordWarning, match="a permit too many"):
        present.release(n=2)


def test_command_warns_of_a_release_after_a_reset_and_a_failover() -> None:
    with Cluster(3) as cluster:
        former = Semaphore(cluster.address, value=1)
        former.acquire()
        former.__concoordinit__(value=1)
        cluster.leader.kill()
        command = [*CONCOORD, "call", "release", "--class=Semaphore", "-b", cluster.address]
        released = subprocess.run(command, capture_output=True, text=True, check=True)
        assert "a permit too many" in released.stderr
        former.close()


def test_semaphore_is_created_with_its_limit_once(replica: Replicas) -> None:
    semaphore = Semaphore(replica.bootstrap, name="jobs", value=2)
    permits = [semaphore.acquire(blocking=False) for _ in range(3)]
    assert permits == [True, True, False]
    words = 'Semaphore "jobs" was made with value=2, not 5'
    with pytest.raises(LimitError, match=words):
        Semaphore(replica.bootstrap, name="jobs", value=5)
    with pytest.raises(LimitError, match=words):
        Semaphore(session=semaphore.session, name="jobs", count=5)
    as_it_is = Semaphore(session=semaphore.session, name="jobs")
    assert as_it_is.getvalue() == 0
    semaphore.close()


def test_any_of_three_programs_can_create_the_barrier(replica: Replicas) -> None:
    met: list[int] = []

    def program() -> None:
        with Barrier(replica.bootstrap, name="start", parties=3) as barrier:
            met.append(barrier.wait(timeout=20))

    programs = [threading.Thread(target=program) for _ in range(3)]
    for each in programs:
        each.start()
    for each in programs:
        each.join()
    assert sorted(met) == [0, 1, 2]


def test_first_proxy_sets_the_initial_state(replica: Replicas) -> None:
    with Counter(replica.bootstrap, name="c", value=7) as counter:
        counter.increment()
        assert Counter(session=counter.session, name="c", value=7).getvalue() == 8
    proxy_class = concoord.proxy_for(tencounter.TenCounter)
    with proxy_class(replica.bootstrap, name="t", value=5) as ten:
        assert ten.getvalue() == 5


def test_unknown_argument_is_refused_at_once() -> None:
    with pytest.raises(TypeError, match="unexpected keyword argument 'permits'"):
        Semaphore("127.0.0.1:1", permits=2)
    with pytest.raises(TypeError, match="unexpected keyword argument 'permits'"):
        aio.Semaphore("127.0.0.1:1", permits=2)


def test_asyncio_proxy_creates_the_object_before_the_first_call(replica: Replicas) -> None:
    async def work() -> None:
        semaphore = aio.Semaphore(replica.bootstrap, name="a", value=2)
        tasks = [semaphore.acquire(blocking=False) for _ in range(3)]
        assert sorted(await asyncio.gather(*tasks)) == [False, True, True]
        other = aio.Semaphore(session=semaphore, name="a", value=3)
        for _ in range(2):
            with pytest.raises(LimitError):
                await other.acquire()
        await semaphore.close()

    asyncio.run(work())


def test_proxy_works_after_its_object_got_another_limit(replica: Replicas) -> None:
    semaphore = Semaphore(replica.bootstrap, name="resized", value=1)
    semaphore.acquire()
    semaphore.__concoordinit__(value=5)
    with pytest.raises(LimitError):
        Semaphore(replica.bootstrap, name="resized", value=1)
    copy = pickle.loads(pickle.dumps(semaphore))
    assert copy.getvalue() == 5
    fork = multiprocessing.get_context("fork")
    child = fork.Process(target=lambda: sys.exit(semaphore.getvalue()))
    child.start()
    child.join()
    assert child.exitcode == 5
    copy.close()
    semaphore.close()


def test_object_has_its_limit_again_after_a_restart_without_state() -> None:
    with Cluster(1) as cluster:
        semaphore = Semaphore(cluster.address, name="jobs", value=3)
        cluster.restart()
        # An unpickled proxy connects anew. The original proxy stays bound to the former cluster.
        copy = pickle.loads(pickle.dumps(semaphore))
        assert copy.getvalue() == 3
        with contextlib.suppress(ConcoordError):
            semaphore.getvalue()  # the first call may report that the session has ended
        with pytest.raises(ConcoordError, match="belongs to another cluster"):
            semaphore.getvalue()
        copy.close()
        semaphore.close()
