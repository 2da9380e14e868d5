"""Calls that take items from queues, and are cancelled, interrupted or killed."""

from __future__ import annotations

import asyncio
import contextlib
import random
import signal
import subprocess
import sys
import threading
import time
from typing import TYPE_CHECKING, Any

import pytest

from concoord import aio
from concoord.proxy.lockingqueue import LockingQueue
from concoord.proxy.priorityqueue import PriorityQueue
from concoord.proxy.queue import Queue
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

ITEMS = 600


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


@pytest.mark.parametrize("name", ["Queue", "PriorityQueue", "DelayQueue"])
@pytest.mark.long
def test_items_of_cancelled_tasks_arrive_exactly_once(cluster: Cluster, name: str) -> None:
    rng = random.Random(name)
    received: list[int] = []

    async def take(queue: Any) -> None:
        while len(received) < ITEMS:
            with contextlib.suppress(asyncio.TimeoutError):
                received.append(await asyncio.wait_for(queue.get(), rng.random() * 0.003))

    async def work() -> None:
        async with getattr(aio, name)(cluster.address, name="storm") as queue:
            takers = [asyncio.create_task(take(queue)) for _ in range(8)]
            for item in range(ITEMS):
                await queue.put(item)
            await asyncio.wait_for(asyncio.gather(*takers), 40)
            assert sorted(received) == list(range(ITEMS))
            assert await queue.empty()

    asyncio.run(work())


def test_item_of_a_task_cancelled_after_its_reply_is_put_back(cluster: Cluster) -> None:
    async def work() -> None:
        async with aio.Queue(cluster.address, name="late") as queue:
            for item in range(20):
                await queue.put(item)
                task = asyncio.create_task(queue.get())
                await asyncio.sleep(0)
                loop = asyncio.get_running_loop()
                # The reply arrives while the event loop is blocked, or some turns later.
                time.sleep(0.01)  # noqa: ASYNC251 - on purpose
                for _ in range(item % 4):
                    await asyncio.sleep(0)
                loop.call_soon(task.cancel)
                (result,) = await asyncio.gather(task, return_exceptions=True)
                if isinstance(result, asyncio.CancelledError):
                    result = await asyncio.wait_for(queue.get(), 20)
                assert result == item

    asyncio.run(work())


def test_leases_of_cancelled_tasks_are_released(cluster: Cluster) -> None:
    async def work() -> None:
        rng = random.Random(1)
        async with aio.LockingQueue(cluster.address, name="storm") as queue:
            await queue.put("job")
            for _ in range(200):
                try:
                    token, _ = await asyncio.wait_for(queue.get(), rng.random() * 0.001)
                except TimeoutError:
                    continue
                await queue.release(token)
            await asyncio.wait_for(queue.get(), 20)
            assert await queue.leases() == 1

    asyncio.run(work())


@pytest.mark.parametrize(
    ("proxy", "put", "take"),
    [
        (Queue, "put", "get"),
        (PriorityQueue, "put", "get"),
        (LockingQueue, "put", "get"),
    ],
)
def test_item_of_an_interrupted_call_is_put_back(
    cluster: Cluster, proxy: Any, put: str, take: str
) -> None:
    before = signal.signal(signal.SIGALRM, signal.default_int_handler)
    (replica,) = cluster.replicas
    with proxy(cluster.address, name="slow") as queue:
        getattr(queue, put)("job")
        # The replica executes the call after its caller was interrupted.
        replica.pause()
        resume = threading.Timer(0.3, replica.resume)
        resume.start()
        try:
            signal.setitimer(signal.ITIMER_REAL, 0.1)
            with pytest.raises(KeyboardInterrupt):
                getattr(queue, take)()
        finally:
            signal.signal(signal.SIGALRM, before)
            resume.join()
        taken = getattr(queue, take)()
        assert (taken[1] if proxy is LockingQueue else taken) == "job"


def test_leased_item_of_a_killed_process_goes_to_the_next_one() -> None:
    program = (
        "import os, sys; from concoord.proxy import LockingQueue\n"
        "queue = LockingQueue(sys.argv[1])\n"
        "print(queue.get()[1], flush=True)\n"
        "os.kill(os.getpid(), 9)"
    )
    options = ["--session-timeout", "3"]
    with Cluster(1, options=options) as cluster, LockingQueue(cluster.address) as queue:
        queue.put("job")
        command = [sys.executable, "-c", program, cluster.address]
        killed = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
        assert (killed.returncode, killed.stdout) == (-signal.SIGKILL, "job\n")
        token, item = queue.get(timeout=20)
        assert (item, queue.consume(token), len(queue)) == ("job", True, 0)


def test_closing_a_client_loses_no_item_of_a_cancelled_task(cluster: Cluster) -> None:
    async def work() -> None:
        async with aio.Queue(cluster.address, name="closing") as queue:
            for item in range(60):
                async with aio.Queue(cluster.address, name="closing") as taker:
                    await taker.empty()
                    await queue.put(item)
                    task = asyncio.create_task(taker.get())
                    await asyncio.sleep(item % 12 * 0.0001)
                    task.cancel()
                    (result,) = await asyncio.gather(task, return_exceptions=True)
                if isinstance(result, asyncio.CancelledError):
                    result = await asyncio.wait_for(queue.get(), 20)
                assert result == item
            assert await queue.empty()

    asyncio.run(work())


def test_interrupted_batch_takes_no_items(cluster: Cluster) -> None:
    before = signal.signal(signal.SIGALRM, signal.default_int_handler)
    with Queue(cluster.address, name="batch") as queue:
        queue.put(1)
        queue.put(2)
        try:
            signal.setitimer(signal.ITIMER_REAL, 0.1)
            with pytest.raises(KeyboardInterrupt), queue.batch():  # noqa: PT012 - the end of the block raises
                for _ in range(3):
                    queue.get()
        finally:
            signal.signal(signal.SIGALRM, before)
        queue.put(3)
        assert [queue.get() for _ in range(3)] == [1, 2, 3]


def test_closing_a_client_loses_no_item_of_an_open_call(cluster: Cluster) -> None:
    async def work() -> None:
        async with aio.Queue(cluster.address, name="open") as queue:
            for item in range(60):
                async with aio.Queue(cluster.address, name="open") as taker:
                    await taker.empty()
                    task = asyncio.create_task(taker.get())
                    await asyncio.sleep(item % 4 * 0.001)
                    putting = asyncio.create_task(queue.put(item))
                    await asyncio.sleep(item % 5 * 0.0002)
                (result,) = await asyncio.gather(task, return_exceptions=True)
                await putting
                if isinstance(result, BaseException):
                    result = await asyncio.wait_for(queue.get(), 20)
                assert result == item
            assert await queue.empty()

    asyncio.run(work())
