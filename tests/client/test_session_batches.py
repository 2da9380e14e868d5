"""`db.batch()`: for threads, for asyncio, and without a cluster."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import itertools
import subprocess
import threading
import tracemalloc

import pytest
from support.tokens import key_client
from warehouse import Product, Shelf

import concoord
from concoord import aio
from concoord._base.batch_block import OPEN_PIECES_MAX, PIECE_BYTES_MAX, PIECE_CALLS_MAX
from concoord.exception import (
    AccessDeniedError,
    CallTimeoutError,
    ClosedError,
    DuplicateError,
    TooLargeError,
    TransactionError,
    UnreachableError,
)
from concoord.proxy import Counter, Lock, Queue
from concoord.testing import Cluster, LocalObjects

NAMES = map("n{:06}".format, itertools.count())
UNDER_WAY_MAX = (OPEN_PIECES_MAX + 1) * PIECE_CALLS_MAX
MANY = UNDER_WAY_MAX + 10


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, [Shelf, Product]) as cluster:
        yield cluster


@pytest.fixture
def session(cluster):
    with concoord.Session(cluster.address) as session:
        yield session


@pytest.fixture(params=[pytest.param("cluster", marks=pytest.mark.cluster), "local"])
def db(request):
    is_local = request.param == "local"
    return LocalObjects(Shelf, Product) if is_local else request.getfixturevalue("session")


def test_calls_of_several_objects_run_in_order_and_have_results(db):
    shelves = [db.get(Shelf, next(NAMES)) for _ in range(2)]
    with db.batch() as batch:
        for number in range(2 * MANY):
            shelves[number % 2].put(number)
    assert batch.results == [number // 2 + 1 for number in range(2 * MANY)]
    assert shelves[1].items == list(range(1, 2 * MANY, 2))


def test_read_sees_the_earlier_calls_and_no_later_one(db):
    shelf = db.get(Shelf, next(NAMES))
    with db.batch() as batch:
        shelf.count()
        for number in range(100):
            shelf.put(number)
            shelf.count()
        _ = shelf.items
        shelf.itself()
    assert batch.results[:-2:2] == list(range(101))
    assert batch.results[-2:] == [list(range(100)), shelf]


def test_read_creates_no_object(db):
    shelf = db.get(Shelf, next(NAMES))
    with db.batch():
        shelf.count()
    assert not concoord.exists(shelf)


def test_failed_call_stops_no_other_and_the_first_error_is_raised(db):
    shelf = db.get(Shelf, next(NAMES))
    code = next(NAMES)
    with pytest.raises(ValueError, match="bad") as caught, db.batch() as batch:  # noqa: PT012
        shelf.put("bad")
        shelf.stock(next(NAMES), code)
        concoord.create(db.get(Product, next(NAMES)), code)
        for number in range(MANY):
            shelf.put(number)
    first, is_stocked, duplicate, *counts = batch.results
    assert (first, is_stocked, type(duplicate)) == (caught.value, True, DuplicateError)
    assert counts == list(range(1, MANY + 1))


def test_each_creation_and_removal_has_a_result(db):
    name = next(NAMES)
    with db.batch() as batch:
        product = db.get(Product, name, code=name)
        concoord.create(product, name)
        product.sell()
        concoord.remove(product)
        concoord.remove(product)
        concoord.create(db.get(Shelf, name))
    assert batch.results == [True, False, 1, True, False, True]


@pytest.mark.parametrize("error", [KeyError, SystemExit])
def test_block_that_raises_keeps_the_sent_calls_and_drops_the_others(db, error):
    shelf = db.get(Shelf, next(NAMES))
    with pytest.raises(error), db.batch() as batch:  # noqa: PT012
        shelf.put("bad")
        for number in range(2 * PIECE_CALLS_MAX + 5):
            shelf.put(number)
        raise error
    assert len(batch.results) == 2 * PIECE_CALLS_MAX
    assert shelf.items == list(range(2 * PIECE_CALLS_MAX - 1))


def test_query_sees_the_earlier_calls(session):
    name = next(NAMES)
    with session.batch():
        session.get(Shelf, name).put(7)
        found = session.sql("SELECT count(*) FROM Shelf WHERE object_name = ?", params=[name])
    assert found.fetchall() == [(1,)]


def test_arguments_are_copied_at_the_call(db):
    shelf = db.get(Shelf, next(NAMES))
    item = [1]
    with db.batch():
        shelf.put(item)
        item.append(2)
    assert shelf.items == [[1]]


def test_search_in_the_block_sees_the_earlier_calls(db):
    prefix = next(NAMES)
    with db.batch() as batch:
        for number in range(3):
            concoord.create(db.get(Product, f"{prefix}-{number}"), f"{prefix}-{number}")
        for row in db.find(Product.by_code, prefix=prefix):
            db.get(Product, row.name).sell()
        concoord.remove(db.get(Product, f"{prefix}-0"))
        assert not concoord.exists(db.get(Product, f"{prefix}-0"))
        assert db.count(Product.by_code, prefix=prefix) == 2
    assert batch.results == [True, True, True, 1, 1, 1, True]


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        (lambda db, shelf: shelf.put(1) + 1, r"no result yet.*results\[0\]"),
        (lambda db, shelf: shelf.put([shelf.itself()]), "no result yet"),
        (lambda db, shelf: db.batch().__enter__(), "another batch can't be used"),
        (lambda db, shelf: db.transaction().__enter__(), "transaction can't .* of a batch"),
        (lambda db, shelf: concoord.remove(shelf, wait=True), "can't be used in .* a batch"),
        (lambda db, shelf: LocalObjects(Shelf).get(Shelf).put(1), "another session"),
    ],
)
def test_mistake_in_the_block_raises_at_once(db, mistake, message):
    shelf = db.get(Shelf, next(NAMES))
    with pytest.raises(TransactionError, match=message), db.batch():
        mistake(db, shelf)
    assert not concoord.exists(shelf)


def test_batch_has_one_block_and_none_in_a_transaction(db):
    with db.batch() as batch:
        pass
    with pytest.raises(TransactionError, match=r"call batch\(\) again"), batch:
        pass
    with pytest.raises(TransactionError, match="a batch can't"), db.transaction(), db.batch():
        pass


def test_transaction_with_too_many_calls_names_the_batch(db):
    shelf = db.get(Shelf, next(NAMES))
    with pytest.raises(TooLargeError, match=r"use db\.batch\(\)"), db.transaction():
        [shelf.put(number) for number in range(1001)]


def test_call_of_another_thread_runs_alone(db):
    shelf = db.get(Shelf, next(NAMES))
    with db.batch() as batch:
        shelf.put("batch")
        thread = threading.Thread(target=shelf.put, args=["thread"])
        thread.start()
        thread.join()
    assert (batch.results, shelf.items) == ([2], ["thread", "batch"])


def test_hosted_and_built_in_objects_share_a_batch(session):
    name = next(NAMES)
    queue = session.get(Queue, name)
    with session.batch() as batch:
        session.get(Counter, name).increment()
        session.get(Shelf, name).put(1)
        queue.put("a")
        queue.put("b")
        queue.get()
        session.get(Counter, name).get()
    gc.collect()
    assert batch.results == [None, 1, None, None, "a", 1]
    assert queue.get() == "b"


def test_lock_and_watch_are_refused(session):
    lock = session.get(Lock, next(NAMES))
    with session.batch() as batch:
        with pytest.raises(TransactionError, match="can't acquire or release"), lock:
            pytest.fail("the lock is not held")
        with pytest.raises(TransactionError, match="a batch can't contain"):
            session.get(Counter).watch()
    assert batch.results == []


def test_call_that_cannot_be_encoded_raises_at_once_and_has_no_result(session):
    shelf = session.get(Shelf, next(NAMES))
    with session.batch() as batch:
        with pytest.raises(TypeError):
            shelf.put(object())
        shelf.put(1)
    assert batch.results == [1]


def test_token_is_checked_for_each_call(cluster, tmp_path):
    token = tmp_path / "token"
    rights = "--call", "Shelf/own", "--read", "Shelf/seen"
    subprocess.run([*key_client(), "web", *rights, "-o", token], check=True)
    with concoord.Session(f"{cluster.address}?key={token}") as limited:
        with pytest.raises(AccessDeniedError), limited.batch() as batch:  # noqa: PT012
            limited.get(Shelf, "seen").put(1)
            with pytest.raises(AccessDeniedError):
                limited.get(Shelf, "hidden").count()
            limited.get(Shelf, "seen").count()
            limited.get(Shelf, "own").put(1)
        assert [type(it) for it in batch.results[:2]] == [AccessDeniedError] * 2
        assert batch.results[2:] == [0, 1]


def test_large_calls_make_short_pieces(session):
    shelf = session.get(Shelf, next(NAMES))
    with session.batch() as batch:
        for _ in range(6):
            shelf.measure(bytes(PIECE_BYTES_MAX))
        assert len(batch.results) == 5 - OPEN_PIECES_MAX
    assert batch.results == [PIECE_BYTES_MAX] * 6


def test_batch_keeps_only_the_results_of_ended_calls(session):
    def call_many(count):
        for _ in range(count):
            concoord.remove(session.get(Shelf, next(NAMES)))
        return tracemalloc.get_traced_memory()[0]

    count = 16 * PIECE_CALLS_MAX
    tracemalloc.start()
    try:
        with session.batch() as batch:
            before = call_many(UNDER_WAY_MAX)
            grown = call_many(count) - before
            assert len(batch.results) == count
    finally:
        tracemalloc.stop()
    assert grown < 24 * count


def test_interrupt_waits_for_no_call(session):
    shelf = session.get(Shelf, next(NAMES))
    with pytest.raises(KeyboardInterrupt), session.batch():  # noqa: PT012
        shelf.wait()
        for number in range(PIECE_CALLS_MAX + 5):
            shelf.put(number)
        raise KeyboardInterrupt
    shelf.put("later")
    *sent, _ = shelf.items
    assert sent == list(range(len(sent)))
    assert len(sent) < PIECE_CALLS_MAX


def test_closed_session_stops_the_batch_even_if_the_block_catches_the_error(session):
    shelf = session.get(Shelf, next(NAMES))
    session.close()
    with pytest.raises(ClosedError), session.batch():  # noqa: PT012
        for number in range(MANY):
            with contextlib.suppress(ClosedError):
                shelf.put(number)


def test_asyncio_batch_lets_other_tasks_run(cluster):
    async def main():
        with aio.open(cluster.address) as db:
            shelf, other = db.get(Shelf, next(NAMES)), db.get(Shelf, next(NAMES))
            has_begun = asyncio.Event()

            async def unblock():
                await has_begun.wait()
                await other.put("task")
                await concoord.remove(db.get(Shelf, "blocker"))

            task = asyncio.create_task(unblock())
            with pytest.raises(LookupError):  # noqa: PT012
                async with db.batch() as batch:
                    # The first piece can't end before the other task has run.
                    await db.get(Shelf, "blocker").wait()
                    has_begun.set()
                    for number in range(MANY):
                        await shelf.put(number)
            await task
            assert batch.results[1:] == list(range(1, MANY + 1))

    asyncio.run(main())


def test_asyncio_batch_has_searches_creations_and_calls_that_are_not_awaited(cluster):
    async def main():
        with aio.open(cluster.address) as db:
            prefix = next(NAMES)
            shelf = db.get(Shelf, prefix)
            async with db.batch() as batch:
                await concoord.create(db.get(Product, prefix), prefix)
                async for row in db.find(Product.by_code, prefix):
                    await db.get(Product, row.name).sell()
                assert [name async for name in db.objects(Product, prefix)] == [prefix]
                await asyncio.gather(shelf.put("a"), db.get(aio.Counter, prefix).increment())
                for number in range(MANY):
                    shelf.put(number)
            assert batch.results == [True, 1, 1, None, *range(2, MANY + 2)]

    asyncio.run(main())


def test_cancelled_task_waits_for_no_call(cluster):
    async def main():
        with aio.open(cluster.address) as db:
            shelf = db.get(Shelf, next(NAMES))

            async def stuck():
                async with db.batch():
                    await shelf.put(1)
                    await shelf.wait()

            task = asyncio.create_task(stuck())
            while not await shelf.count():  # noqa: ASYNC110 - it polls the cluster
                await asyncio.sleep(0.01)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert await shelf.put(2) == 2

    asyncio.run(main())


@pytest.mark.long
def test_calls_run_once_and_in_order_through_failovers_and_an_outage_stops_the_batch():
    count = 8 * UNDER_WAY_MAX
    with Cluster(3, Shelf) as cluster, concoord.Session(cluster.address) as db:
        shelf = db.get(Shelf, "failover")
        with db.batch() as batch:
            for number in range(count):
                if number % (3 * UNDER_WAY_MAX) == UNDER_WAY_MAX:
                    leader = cluster.leader
                shelf.put(number)
                # This method is not read-only, so the batch does not wait for it.
                shelf.length()
                # Calls are under way now, since the search for the leader is long past.
                if number % (3 * UNDER_WAY_MAX) == 2 * UNDER_WAY_MAX:
                    leader.kill()
                    leader.restart()
        assert batch.results == [number // 2 + 1 for number in range(2 * count)]
        assert shelf.items == list(range(count))

        with concoord.Session(cluster.address, 0.5, lazy=True) as hasty:
            for replica in cluster.replicas:
                replica.kill()
            shelf = hasty.get(Shelf, "outage")
            with pytest.raises((CallTimeoutError, UnreachableError)), hasty.batch() as batch:
                [shelf.put(number) for number in range(count)]
        assert len(batch.results) == OPEN_PIECES_MAX * PIECE_CALLS_MAX
