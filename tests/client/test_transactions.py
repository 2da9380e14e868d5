"""`session.transaction()`: for threads, for asyncio, and without a cluster."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import itertools
import json
import os
import random
import subprocess
import sys
import threading
import types
from concurrent.futures import ThreadPoolExecutor

import pytest
from ledger import Ledger
from support.tokens import key_client
from support.waiting import until
from teller import Closed, Overdrawn

import concoord
from concoord import aio
from concoord.exception import (
    AccessDeniedError,
    ConflictError,
    FenceError,
    ObjectCrashedError,
    RefusedError,
    TooLargeError,
    TransactionError,
    WatchLostError,
)
from concoord.proxy import Counter, Lock, Map, Queue
from concoord.testing import Cluster, LocalObjects

LedgerProxy = concoord.proxy_for(Ledger)
TRANSACTION = "__concoordtransaction__"
REMOVE = "__concoordremove__"
NAMES = map(str, itertools.count())


@pytest.fixture(scope="module")
def audit(tmp_path_factory):
    return tmp_path_factory.mktemp("transactions") / "audit"


@pytest.fixture(scope="module")
def cluster(audit):
    options = ["--cache", "16kB", "--audit-log", str(audit)]
    with Cluster(3, Ledger, durable=True, options=options) as cluster:
        yield cluster


@pytest.fixture
def session(cluster):
    with contextlib.closing(concoord.Session(cluster.address)) as session:
        yield session


class Place:
    """Creates ledgers and transactions, in a cluster or in this process."""

    def __init__(self, session) -> None:
        self.session, self.objects = session, None if session else LocalObjects(Ledger)
        self.transaction = (session or self.objects).transaction

    def ledger(self, name=None, **arguments):
        name = name or next(NAMES)
        if self.objects:
            return self.objects.get(Ledger, name, **arguments)
        return LedgerProxy(session=self.session, name=name, **arguments)


@pytest.fixture(params=[pytest.param("cluster", marks=pytest.mark.cluster), "local"])
def place(request):
    return Place(request.getfixturevalue("session") if request.param == "cluster" else None)


def transact(place, *calls):
    with place.transaction() as t:
        for call in calls:
            call()
    return t.results


def test_calls_see_each_other_and_have_results_in_order(place) -> None:
    alice, bob = place.ledger(balance=100), place.ledger()
    with place.transaction() as t:
        alice.withdraw(30)
        bob.deposit(30)
        bob.get_balance()
        bob.run([["note", 1]])
        bob.run([["note", 2]])
        place.ledger(balance=7).withdraw(1)
        bob.draw()
        bob.draw()
    assert t.results[:6] == [70, None, 30, [1], [1, 2], 6]
    assert t.results[6] != t.results[7]
    assert transact(place) == []


def test_exception_undoes_changes_creations_and_removals_and_names_its_call(place) -> None:
    alice, bob = place.ledger("alice", balance=10), place.ledger(balance=1)
    with pytest.raises(Overdrawn) as raised, place.transaction() as t:  # noqa: PT012
        place.ledger("new", balance=5).deposit(1)
        bob.run([["note", 1], ["remove"]])
        bob.deposit(5)
        alice.give("other", 3)
        alice.withdraw(11)
        bob.deposit(5)
    assert t.failed == 4
    assert "call 4 (withdraw) of Ledger 'alice'" in raised.value.__notes__[0]
    assert place.objects or "in withdraw" in str(raised.value.__cause__)
    assert (alice.get_balance(), bob.look()[1:3]) == (10, (1, []))
    assert [place.ledger(name, balance=2).get_balance() for name in ("new", "other")] == [2, 2]
    with pytest.raises(TransactionError, match="only after its block"):
        _ = t.results


@pytest.mark.parametrize(
    ("call", "error", "words"),
    [
        (lambda it: it.wait(), RuntimeError, "would wait"),
        (lambda it: it.peek("other"), RuntimeError, "@concoord.atomic"),
        (lambda it: it.deposit(it.get_balance() + 1), TransactionError, r"results\[1\]"),
        (lambda it: it.get_balance() == 0, TransactionError, r"results\[1\]"),
        (lambda it: f"order-{it.get_balance():03}", TransactionError, r"results\[1\]"),
        (lambda it: str(it.get_balance()), TransactionError, r"results\[1\]"),
        (
            lambda it: it.run([["note", it.get_balance()]]),
            (TypeError, TransactionError),
            "Placeholder|results",
        ),
        (lambda _: 1 / 0, ZeroDivisionError, "zero"),
    ],
    ids=["wait", "get", "sum", "comparison", "format", "text", "argument", "block"],
)
def test_failure_leaves_nothing(place, call, error, words) -> None:
    ledger = place.ledger()
    with pytest.raises(error, match=words):
        transact(place, lambda: ledger.deposit(1), lambda: call(ledger))
    assert ledger.get_balance() == 0


def test_each_call_has_its_caller_and_its_hosted_guard_is_checked_when_it_runs(place) -> None:
    lease, ledger = place.ledger(), place.ledger()
    (old, _), (token, session) = transact(place, lease.take, lease.take)
    assert (old < token, session) == (True, place.ledger().take()[1])
    guarded = ledger.guarded_by(lease, token)
    with pytest.raises(FenceError):
        transact(place, lambda: guarded.deposit(1), lease.take, lambda: guarded.deposit(2))
    assert transact(place, lambda: guarded.deposit(4), guarded.get_balance) == [None, 4]


def test_exists_and_remove_take_a_proxy(place) -> None:
    ledger = place.ledger()
    assert not concoord.exists(ledger)
    ledger.deposit(1)
    assert concoord.exists(ledger)
    with pytest.raises(TransactionError, match=r"concoord\.exists can't be used"):
        transact(place, lambda: concoord.exists(ledger))
    assert transact(place, lambda: concoord.remove(ledger)) == [True]
    assert concoord.remove(ledger) is False


def test_mistakes_raise_the_same_with_and_without_a_cluster(place) -> None:
    ledger = place.ledger()
    with pytest.raises(TooLargeError, match="at most 1000 calls"):
        transact(place, *[ledger.get_balance] * 1001)
    with pytest.raises(AttributeError):
        ledger.balance = 1
    with pytest.raises(TypeError, match="the token is None"):
        ledger.guarded_by(ledger, None)
    for use in lambda: ledger.look().name, lambda: ledger.run([ledger.get_balance()]):
        with pytest.raises(TransactionError, match=r"results\[0\]"):
            transact(place, use)


def test_timers_and_removals_take_effect_only_with_a_commit() -> None:
    place = Place(None)
    ledger = place.ledger("a")
    ledger.run([["note", "first"]])
    with pytest.raises(Overdrawn):
        transact(place, lambda: ledger.run([["later", "undone"]]), lambda: ledger.withdraw(1))
    with pytest.raises(Overdrawn):
        transact(place, lambda: place.objects.remove(Ledger, "a"), lambda: ledger.withdraw(1))
    transact(place, lambda: ledger.run([["later", "kept"]]))
    place.objects.advance(1)
    assert ledger.look()[2] == ["first", "kept"]


def test_overdue_timers_fire_before_the_calls_and_are_not_undone() -> None:
    place = Place(None)
    ledgers = [place.ledger(name) for name in "abcde"]
    *_, read, changed = ledgers
    place.ledger("0").run([["later", "earlier"]] * 2000)
    transact(place, *(lambda it=it: it.run([["later", "late"]]) for it in ledgers))
    # Unlike `advance`, this leaves the timers to the next entries, and each of these fires 500.
    place.objects._clock_ms += 1000
    with pytest.raises(Overdrawn):
        transact(place, lambda: changed.run([["note", "undone"], ["fail"]]))
    assert transact(place, read.look)[0][2] == ["late"]
    assert changed.look()[2] == ["late"]
    place.objects.advance(1)
    assert [it.look()[2] for it in ledgers] == [["late"]] * 5


def test_frozen_exception_reaches_the_client(place) -> None:
    ledger = place.ledger()
    for call in (ledger.refuse, lambda: transact(place, ledger.refuse)):
        with pytest.raises(Closed) as raised:
            call()
        assert (raised.value.notes, raised.value.args) == ([], ([],))


def test_proxy_creates_its_object_again_after_it_has_removed_it(session) -> None:
    stock = Counter(session=session, name="again", value=3)

    def remove():
        return concoord.remove(stock)

    assert transact(session, stock.decrement, remove, stock.get) == [None, True, 3]
    assert [transact(session, remove), transact(session, remove)] == [[True], [False]]
    assert stock.get() == 3
    with ThreadPoolExecutor() as threads, session.transaction():
        remove()
        assert threads.submit(contextvars.Context().run, stock.get).result() == 3
    assert stock.get() == 3


def test_call_right_behind_a_removal_creates_the_object_with_its_arguments(session) -> None:
    async def main():
        stock = aio.Counter(session=session, name="behind", value=3)

        async def remove():
            async with session.transaction():
                await concoord.remove(stock)

        async def increment():
            await stock.increment()

        await stock.get()
        await asyncio.gather(remove(), increment())
        return await stock.get()

    assert asyncio.run(main()) == 4


def test_removal_of_a_hosted_object_ends_its_watches(session) -> None:
    ledger = Place(session).ledger()
    changes = ledger.watch()
    transact(session, lambda: concoord.remove(ledger))
    with pytest.raises(WatchLostError):
        next(changes)


def test_waiting_call_is_woken_only_by_a_commit(session) -> None:
    ledger = Place(session).ledger()
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(ledger.wait)

        def is_parked():
            with pytest.raises((IndexError, Overdrawn)) as raised:
                transact(session, lambda: ledger.run([["wake"], ["fail"]]))
            return raised.type is Overdrawn

        until(is_parked)
        transact(session, ledger.wake_with_notes, lambda: ledger.run([["note", "later"]]))
        assert waiting.result(30) == []


@pytest.mark.parametrize(
    ("call", "error", "words"),
    [
        (lambda it: it.echo(0), TypeError, "cannot encode"),
        (lambda it: it.echo(5 << 20), TooLargeError, "result takes more than 4 MiB"),
        (lambda it: [it.echo(3 << 20), it.echo(3 << 20)], TooLargeError, "the results"),
        (lambda it: [it.run(bytes(3 << 20)), it.run(bytes(3 << 20))], TooLargeError, "4 MiB"),
        (lambda it: [it.deposit(1) for _ in range(1000)], TooLargeError, "at most 1000 calls"),
        (lambda it: it.crash(), ObjectCrashedError, "skipped"),
    ],
    ids=["type", "result", "results", "arguments", "calls", "crash"],
)
def test_transaction_beyond_a_limit_leaves_nothing(session, call, error, words) -> None:
    ledger = Place(session).ledger()
    with pytest.raises(error, match=words):
        transact(session, lambda: ledger.deposit(1), lambda: call(ledger))
    assert ledger.get_balance() == 0


def test_built_in_objects_commit_under_their_conditions(session) -> None:
    items, counter, lock = (cls(session=session, name="if") for cls in (Map, Counter, Lock))
    changes = items.watch()
    with lock:
        guarded = counter.guarded_by(lock)
        with pytest.raises(ConflictError):
            transact(session, lambda: items.put("a", 0), lambda: counter.compare_and_set(1, 2))
        results = transact(session, lambda: items.put("a", 1), guarded.increment, items.keys)
    assert results == [None, None, ["a"]]
    with pytest.raises(FenceError):
        transact(session, lambda: items.put("a", 2), guarded.increment)
    assert (next(changes), items.items(), counter.get()) == (("put", "a", 1), [("a", 1)], 1)


def test_call_that_cannot_join_raises_and_does_not_run(cluster, session) -> None:
    counter, lock = Counter(session=session, name="alone"), Lock(session=session, name="alone")

    def in_batch():
        with counter.batch():
            counter.increment()

    with Counter(cluster.address, name="alone") as stranger:
        for call, words in [
            (stranger.increment, "another session"),
            (lambda: LocalObjects(Ledger).get(Ledger).deposit(1), "another session"),
            (lock.acquire, "Lock can't undo"),
            (lock.__enter__, "Lock can't undo"),
            (Queue(session=session).qsize, "Queue can't undo"),
            (lambda: Place(session).ledger().deposit(1), "both hosted and built-in"),
            (lambda: transact(session), "another transaction"),
            (counter.watch, "only public methods"),
            (in_batch, "a batch"),
            (lambda: list(session.objects(Ledger)), "a search for objects"),
        ]:
            with pytest.raises(TransactionError, match=words):
                transact(session, counter.increment, call)
    with pytest.raises(TransactionError, match="a batch"), counter.batch():
        transact(session, counter.increment)
    assert (counter.get(), lock.locked()) == (0, False)


def test_watch_that_is_dropped_in_a_block_ends(session) -> None:
    counter = Counter(session=session, name="dropped")
    changes = counter.watch()
    transact(session, changes.close)
    assert counter._client.call("__concoorddescribe__")["watchers"] == 0


def test_watch_of_a_map_ends_in_the_middle_of_an_import(session, monkeypatch) -> None:
    items = Map(session=session, name="dropped")
    changes = items.watch()
    # The garbage collector may end a watch while this module has none of its functions yet.
    name = "concoord._values.map_keys"
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, name, types.ModuleType(name))
        changes.close()
    assert items._client.call("__concoorddescribe__")["watchers"] == 0


def test_close_of_a_held_lock_raises_in_a_block(session) -> None:
    lock = Lock(session=session, name="closed")
    lock.acquire()
    with pytest.raises(TransactionError, match="a held lock"):
        transact(session, lock.close)
    lock.close()
    assert not Lock(session=session, name="closed").locked()


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_calls_of_a_process_that_is_forked_in_the_block_run_alone(session) -> None:
    counter = Counter(session=session, name="forked")
    with session.transaction() as t:
        counter.add_and_get(10)
        if not (child := os.fork()):
            try:
                counter.increment()
                # It must not send the calls of its parent.
                t.__exit__(None)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
    assert t.results == [11]


def test_block_that_ends_in_another_context_raises(session) -> None:
    # As FastAPI runs a dependency with `yield`. The calls between the two have not joined.
    t = contextvars.copy_context().run(session.transaction().__enter__)
    with pytest.raises(TransactionError, match="have run alone"):
        t.__exit__(None)


def test_calls_of_other_threads_do_not_join(session) -> None:
    counter = Counter(session=session, name="threads")
    with ThreadPoolExecutor() as threads, session.transaction() as t:
        counter.add_and_get(10)
        assert threads.submit(counter.add_and_get, 1).result() == 1
    assert t.results == [11]


def test_call_of_a_task_joins_with_or_without_await(cluster) -> None:
    async def main():
        async with aio.Map(cluster.address, name="tasks") as items:
            counter = aio.Counter(session=items, name="tasks", value=5)
            is_open = asyncio.Event()

            async def outside():
                await is_open.wait()
                await items.put("outside", 0)

            earlier, created_before = asyncio.create_task(outside()), items.size()
            async with items.session.transaction() as t:
                await counter.increment_and_get()
                counter.increment_and_get()
                await asyncio.gather(items.put("a", 1), items.put("b", 2))
                items.keys()
                await created_before
                is_open.set()
                await earlier
                with pytest.raises(TransactionError, match="was started in the block"):
                    await asyncio.create_task(outside())
                later = asyncio.create_task(outside())
            assert t.results == [6, 7, None, None, ["outside", "a", "b"], 3]
            await later
            with pytest.raises(KeyError):  # noqa: PT012
                async with items.session.transaction() as t:
                    await counter.increment()
                    await items.pop("missing")
            assert (t.failed, await counter.get()) == (1, 7)
            async with items.session.transaction() as t:
                concoord.remove(items)
            assert (t.results, await items.size()) == ([True], 0)
            changes = await counter.watch()
            async with items.session.transaction():
                await changes.aclose()
            assert counter._client.call("__concoorddescribe__")["watchers"] == 0

    asyncio.run(main())


def test_watch_without_await_begins_before_a_later_transaction(cluster) -> None:
    async def main():
        async with aio.Counter(cluster.address, name="watched") as counter:
            changes = counter.watch()
            async with counter.session.transaction():
                await counter.increment()
            await counter.increment()
            assert await anext(changes) == 1

    asyncio.run(main())


def test_token_is_checked_for_each_call_and_removal_is_audited(cluster, session, audit) -> None:
    token, rights = audit.with_name("token"), ["--call", "Ledger/own*", "--read", "Ledger/seen"]
    subprocess.run([*key_client(), "web", *rights, "-o", token], check=True)
    with contextlib.closing(concoord.Session(f"{cluster.address}?key={token}")) as limited:
        own, seen, hidden = map(Place(limited).ledger, ["own", "seen", "hidden"])
        assert transact(limited, lambda: own.deposit(1), seen.get_balance) == [None, 0]
        for call in (seen.draw, hidden.get_balance, lambda: concoord.remove(own)):
            with pytest.raises(AccessDeniedError, match="has no right"):
                transact(limited, lambda: own.deposit(1), call)
        for method in ("__concoordcode__", TRANSACTION, "_do_fail"):
            with pytest.raises(RefusedError, match="only public methods"):
                limited._client.call(TRANSACTION, ["", "own", method, b"", None])
    own = Place(session).ledger("own")
    assert transact(session, own.get_balance, lambda: concoord.remove(own)) == [1, True]
    records = [json.loads(line) for line in audit.read_text().splitlines()]
    events = [(it["event"], str(it["detail"])) for it in records]
    assert any(it[0] == "request_refused" and "Ledger/hidden" in it[1] for it in events)
    assert ("reset", f'{REMOVE} of Ledger "own"') in events


@pytest.mark.long
def test_each_transfer_runs_once_and_whole_while_leaders_die(cluster, session) -> None:
    ledgers = [Place(session).ledger(balance=10) for _ in range(20)]
    count, is_over = Place(session).ledger(), threading.Event()

    def transfer(chance: random.Random) -> int:
        commits = 0
        while not is_over.is_set():
            amount = chance.randrange(15)
            with contextlib.suppress(Overdrawn):
                with session.transaction():
                    count.deposit(1)
                    chance.choice(ledgers).deposit(amount)
                    chance.choice(ledgers).withdraw(amount)
                commits += 1
        return commits

    def totals():
        return {sum(transact(session, *(it.get_balance for it in ledgers))) for _ in range(30)}

    with ThreadPoolExecutor() as threads:
        commits = threads.map(transfer, map(random.Random, range(4)))
        try:
            for _ in range(2):
                assert totals() == {200}
                leader = cluster.leader
                leader.kill()
                assert totals() == {200}
                leader.restart()
        finally:
            is_over.set()
        assert sum(commits) == count.get_balance() > 0
