"""Steps that end together on one worker share a call, but each job gets its own error."""

import asyncio
import threading

import pytest
from support.waiting import until

import concoord
from concoord._jobs.run.scheduler import LoopScheduler
from concoord._jobs.worker.lease import JobLease
from concoord._jobs.worker.shared_stores import CALLS_MAX, SharedStores
from concoord.exception import AccessDeniedError, TooLargeError
from concoord.object._jobterms import STEP, Step
from concoord.proxy.jobs import Jobs
from concoord.testing import Cluster

STEPS = [Step("step", STEP, b"", 0)]


class Client:
    """A fake client. Its calls of `store_all` block until the test sets `may_end`."""

    def __init__(self, error=None):
        self.calls = []
        self.may_end = threading.Event()
        self._error = error

    def health(self):
        return None, None, 1, None

    def call(self, method, *args):
        self.calls.append((method, [it[0] for it in args[0]] if method == "store_all" else args[0]))
        if method != "store_all":
            return True
        self.may_end.wait()
        if self._error:
            raise self._error
        return [it[0] != "lost" for it in args[0]]


@pytest.fixture
def started():
    def start(client):
        opened.append(SharedStores(client, lambda: 2))
        opened[-1].start()
        return opened[-1]

    opened = []
    yield start
    for each in opened:
        each.close()


def test_steps_that_wait_for_a_call_share_the_next_one(started):
    stores = started(client := Client())
    for number in range(CALLS_MAX):
        stores.submit("early", 1, STEPS)
        until(lambda number=number: len(client.calls) > number)
    futures = [stores.submit(it, 1, STEPS) for it in ("a", "lost", "b")]
    client.may_end.set()
    assert [it.result(30) for it in futures] == [True, False, True]
    assert client.calls[CALLS_MAX:] == [("store_all", ["a", "lost", "b"])]


@pytest.mark.parametrize(
    ("error", "goes_on"),
    [(TooLargeError, True), (AccessDeniedError, False)],
)
def test_job_makes_its_own_call_after_an_error(started, error, goes_on):
    stores = started(client := Client(error("no")))
    client.may_end.set()
    asyncio.run(JobLease(client, {"id": "a", "token": 1, "outcomes": []}, stores).store(STEPS, []))
    assert client.calls == [("store_all", ["a"]), ("store", "a")]
    assert (stores.submit("b", 1, STEPS) is not None) == goes_on


def test_later_call_waits_for_the_shared_call_of_a_cancelled_task(started):
    async def run():
        lease.scheduler = LoopScheduler()
        storing = asyncio.create_task(lease.store(STEPS, []))
        await asyncio.to_thread(until, lambda: client.calls)
        storing.cancel()
        leaving = asyncio.create_task(lease.decline("no"))
        await asyncio.wait([leaving], timeout=0.1)
        assert len(client.calls) == 1
        client.may_end.set()
        await leaving

    client = Client()
    lease = JobLease(client, {"id": "a", "token": 1, "outcomes": []}, started(client))
    asyncio.run(run())
    assert client.calls == [("store_all", ["a"]), ("decline", "a")]


def test_cancelling_a_call_that_waits_for_a_shared_call_lets_the_shared_call_finish(started):
    async def run():
        lease.scheduler = LoopScheduler()
        storing = asyncio.create_task(lease.store(STEPS, []))
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(asyncio.create_task(lease.follow("wait", [])), 0.1)
        client.may_end.set()
        await storing

    client = Client()
    lease = JobLease(client, {"id": "a", "token": 1, "outcomes": []}, started(client))
    asyncio.run(run())
    assert client.calls == [("store_all", ["a"])]


def test_job_that_is_too_large_does_not_fail_the_jobs_that_share_its_calls():
    with Cluster(1, Jobs) as cluster, Jobs(cluster.address) as jobs:
        together = threading.Barrier(4)

        @jobs.task(max_attempts=1)
        def task(job, _ballast):
            job.step("meet", together.wait)
            return sum(len(job.step(f"step {it}", bytes, 10_000)) for it in range(20))

        handles = [task.start(bytes(it)) for it in (0, (3 << 20) - 100_000, 0, 0)]
        with jobs.worker():
            until(lambda: jobs.counts()["states"]["dead"])
            del handles[1]
            assert [it.result(30) for it in handles] == [200_000] * 3
        assert "store_all" in {it.method for it in concoord.history(jobs)}
