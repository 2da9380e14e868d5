"""Batches, futures, generated proxies, and asyncio proxies."""

from __future__ import annotations

import asyncio
import importlib
import shutil
import sys
import threading
import time
from typing import TYPE_CHECKING, Any, cast

import pytest
from support.paths import CLASSES
from support.waiting import retried

import concoord
from concoord import aio
from concoord._client.later import Call, Hub
from concoord._tools.generate import main
from concoord.exception import CallTimeoutError, TransactionError, UnreachableError
from concoord.proxy.counter import Counter

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from support.cluster import Cluster

COUNTER = "concoord.object.counter.Counter"


def test_batch_takes_effect_and_returns_results_in_order(shared: Cluster) -> None:
    with Counter(shared.bootstrap) as counter:
        with counter.batch() as batch:
            for _ in range(300):
                counter.increment()
            counter.getvalue()
        assert counter.getvalue() == 300
        assert batch.results == [None] * 300 + [300]


def test_future_completes_if_its_result_arrives_at_once() -> None:
    """The reply may arrive before the thread that made the call continues."""

    class Instant:
        def start(self, gather: object, calls: list[Any]) -> None:
            for number, *_ in calls:
                hub._futures.pop(number).set_result(number)

    hub = Hub()
    futures = hub.start(cast("Any", Instant()), [Call("increment", (), {})])
    assert futures[0].result(0) == 1
    assert not futures[0].cancel()


def test_exception_in_a_batch_does_not_stop_its_other_calls(shared: Cluster) -> None:
    with Counter(shared.bootstrap) as counter:
        batch = counter.batch()
        with pytest.raises(TypeError), batch:  # noqa: PT012 - the end of the block raises
            counter.increment()
            counter.increment("much")
            counter.increment()
        assert [type(result) for result in batch.results] == [type(None), TypeError, type(None)]
        assert counter.getvalue() == 2
        with pytest.raises(ZeroDivisionError), counter.batch():  # noqa: PT012 - as above
            counter.increment()
            raise ZeroDivisionError
        assert counter.getvalue() == 2


def test_batch_contains_only_calls_of_its_thread(shared: Cluster) -> None:
    with Counter(shared.bootstrap) as counter:
        with counter.batch():
            counter.increment()
            seen: list[int] = []
            other = threading.Thread(target=lambda: seen.append(counter.getvalue()))
            other.start()
            other.join()
            assert seen == [0]
        assert counter.getvalue() == 1


def test_inner_batch_is_refused_since_it_would_overtake_the_outer_one(shared: Cluster) -> None:
    with Counter(shared.bootstrap) as counter:
        with counter.batch() as outer:
            counter.increment()
            with pytest.raises(TransactionError, match="inner batch"), counter.batch():
                pass
            counter.increment_and_get()
        assert outer.results == [None, 2]


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    shutil.copy(CLASSES / "tencounter.py", tmp_path / "tencounter.py")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "tencounter", raising=False)
    yield tmp_path
    for name in ("tencounter", "tencounterproxy"):
        sys.modules.pop(name, None)


def test_generated_proxy_works(cluster: Cluster, folder: Path) -> None:
    assert main(["-o", "tencounter.TenCounter"]) == 0
    importlib.invalidate_caches()
    made = importlib.import_module("tencounterproxy").TenCounter
    cluster.start("tencounter.TenCounter", 1, folder=folder)
    with made(cluster.bootstrap) as proxy:
        assert [proxy.increment() for _ in range(10)] == list(range(10, 110, 10))


@pytest.mark.parametrize("base", ["AsyncProxy", "BatchProxy"])
def test_only_stored_source_finds_the_bases_of_proxies_with_futures(
    cluster: Cluster, tmp_path: Path, base: str
) -> None:
    source = f"import concoord\nclass Remote(concoord.{base}): ...\n"
    (tmp_path / "older.py").write_text(source + "class Shop:\n    def ping(self): return 1\n")
    cluster.start("older.Shop", 1, folder=tmp_path)
    with concoord.connect(cluster.bootstrap) as shop:
        assert shop.ping() == 1
    assert not hasattr(concoord, base)


def test_asyncio_awaits_calls(shared: Cluster) -> None:
    async def work() -> None:
        async with aio.Counter(shared.bootstrap) as counter:
            await asyncio.gather(*(counter.increment() for _ in range(500)))
            assert await counter.getvalue() == 500
            with pytest.raises(TypeError):
                await counter.increment("much")

    asyncio.run(work())


def test_tasks_exclude_each_other_with_a_lock(shared: Cluster) -> None:
    async def work() -> None:
        lock = aio.Lock(shared.bootstrap, name="a")
        order: list[int] = []

        async def hold(number: int) -> None:
            async with lock as token:
                order.append(token)
                counter = aio.Counter(session=lock, name="held").guarded_by(lock)
                await counter.increment()

        await asyncio.gather(*(hold(number) for number in range(20)))
        assert order == sorted(set(order))
        assert len(order) == 20
        held = aio.Counter(session=lock, name="held")
        assert await held.getvalue() == 20
        await lock.close()

    asyncio.run(work())


def test_cancelled_task_never_acquires_the_lock(shared: Cluster) -> None:
    async def work() -> None:
        lock = aio.Lock(shared.bootstrap, name="b")
        await lock.acquire()
        waiting = asyncio.create_task(lock.acquire())
        other = aio.Lock(shared.bootstrap, name="b")
        behind = asyncio.create_task(other.acquire())
        done, _ = await asyncio.wait([waiting, behind], timeout=0.3)
        assert not done
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        await lock.release()
        assert await behind
        await lock.close()
        await other.close()

    asyncio.run(work())


def test_watch_of_a_task_returns_every_change(shared: Cluster) -> None:
    async def work() -> None:
        counter = aio.Counter(shared.bootstrap, name="watched")
        seen: list[int] = []

        async def watch() -> None:
            async for value in counter.watch():
                seen.append(value)
                if value == 50:
                    return

        watching = asyncio.create_task(watch())
        inspected = aio.Counter(session=counter.session, name="watched")
        while (await inspected._call("__concoorddescribe__"))["watchers"] != 1:
            pass
        assert counter.state == "connected"
        for _ in range(50):
            await counter.increment()
        await watching
        assert seen == list(range(1, 51))
        await counter.close()

    asyncio.run(work())


def test_task_can_wait_for_a_predicate(shared: Cluster) -> None:
    async def work() -> None:
        ready = aio.Condition(shared.bootstrap, name="ready")
        found: list[int] = []

        async def put() -> None:
            async with ready:
                found.append(7)
                await ready.notify_all()

        async with ready:
            assert not await ready.wait_for(lambda: bool(found), timeout=0.05)
            putting = asyncio.create_task(put())
            assert await ready.wait_for(lambda: found and found[0]) == 7
        await putting
        await ready.close()

    asyncio.run(work())


def test_task_cancelled_while_it_acquires_releases_the_lock(shared: Cluster) -> None:
    async def work() -> None:
        lock = aio.Lock(shared.bootstrap, name="late")
        other = aio.Lock(shared.bootstrap, name="late")
        await lock.acquire()
        await lock.release()
        # Cancel before the reply is read, after it was read, and after the task has received it.
        for turns in range(4):
            getting = asyncio.create_task(lock.acquire())
            # The task runs in the first turn, and the call is sent in the second.
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            # The reply arrives while the event loop is blocked.
            time.sleep(0.1)  # noqa: ASYNC251
            for _ in range(turns):
                await asyncio.sleep(0)
            if getting.cancel():
                with pytest.raises(asyncio.CancelledError):
                    await getting
            else:
                await lock.release()
            assert await other.acquire(timeout=20), (
                f"the cancelled call holds it after {turns} turns"
            )
            await other.release()
        await lock.close()
        await other.close()

    asyncio.run(work())


@pytest.mark.long
def test_ten_thousand_tasks_can_wait_for_a_lock(shared: Cluster) -> None:
    many = 10_000

    async def work() -> int:
        lock = aio.Lock(shared.bootstrap, name="c", timeout=300)
        await lock.acquire()
        got = 0

        async def wait() -> None:
            nonlocal got
            assert await lock.acquire()
            got += 1
            await lock.release()

        tasks = [asyncio.create_task(wait()) for _ in range(many)]
        inspected = aio.Lock(session=lock, name="c")
        while True:
            description = await inspected._call("__concoorddescribe__")
            if description["parked"] == many:
                break
            await asyncio.sleep(0.05)
        await lock.release()
        await asyncio.gather(*tasks)
        await lock.close()
        return got

    assert asyncio.run(work()) == many


def test_asyncio_call_without_reply_times_out(cluster: Cluster) -> None:
    cluster.start(COUNTER)
    counter = aio.Counter(cluster.bootstrap, timeout=0.5)

    async def increment() -> None:
        await counter.increment()

    retried(lambda: asyncio.run(increment()))
    cluster.kill(0)
    with pytest.raises((CallTimeoutError, UnreachableError)):
        asyncio.run(increment())
