"""Which records the history has of hosted objects, and what `concoord.unrecorded` exempts."""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest
import test_atomic
import test_stored_objects
import vault
from support.dev import CONCOORD
from support.frames import WorkerProcess
from support.paths import CLASSES
from test_stored_objects import continued
from vault import Safe, Vault

import concoord
import concoord.aio
from concoord.exception import ObjectCrashedError
from concoord.testing import Cluster, LocalObjects

if TYPE_CHECKING:
    from collections.abc import Iterator

Vaults = concoord.proxy_for(Vault)
SECRET = "s3cret"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, [Vault, Safe]) as cluster:
        yield cluster


@pytest.fixture
def session(cluster: Cluster) -> Iterator[concoord.Session]:
    with contextlib.closing(concoord.Session(cluster.address)) as session:
        yield session


class Reader:
    """Reads the records that are new since its last call."""

    def __init__(self, session: concoord.Session) -> None:
        self.session = session
        self.after = next((it.position for it in session.history(limit=1)), "0.0")
        self.records = []

    def __call__(self) -> list[str]:
        records = list(self.session.history(after=self.after))
        self.after = records[-1].position if records else self.after
        # `Cluster.advance` calls a counter.
        self.records = [it for it in records if it.name != "concoord.testing"]
        return [self._line(record) for record in self.records]

    def wait(self, count: int) -> list[str]:
        lines, deadline = [], time.monotonic() + 30
        while len(lines) < count and time.monotonic() < deadline:
            lines += self()
        return lines

    def _line(self, record) -> str:
        parents = {it.position: it.parent for it in self.records}
        depth, parent = 0, record.parent
        while parent is not None:
            depth, parent = depth + 1, parents[parent]
        call = record.method and f"{record.method}({', '.join(map(repr, record.args))})"
        value = "" if record.value is None else repr(record.value)
        marks = ["undone"] * record.undone + ["unrecorded"] * record.unrecorded
        words = [">" * depth, record.kind, record.name, call, record.status, value, *marks]
        return " ".join(filter(None, words))


@pytest.fixture
def new(session: concoord.Session) -> Reader:
    return Reader(session)


def test_calls_creations_and_removals(session, new) -> None:
    first = Vaults(session=session, name="a")
    first.echo((1, "x"))
    first.peek()
    with pytest.raises(KeyError):
        first.fail("why")
    first.leave()
    first.echo(2)
    assert [concoord.remove(first), concoord.remove(first)] == [True, False]
    assert new() == [
        "call a echo((1, 'x')) returned (1, 'x')",
        "call a fail('why') raised KeyError('why')",
        "call a leave() returned",
        "> removal a done",
        "call a echo(2) returned 2",
        "removal a done",
    ]
    assert {it.caller.session for it in new.records} == {session.number}


def test_inner_calls_are_nested_and_marked_if_undone(session, new) -> None:
    outer = Vaults(session=session, name="a")
    outer.relay("b", "relay", "c", "echo", 5)
    with pytest.raises(KeyError):
        outer.spoil("b")
    assert new() == [
        "call a relay('b', 'relay', 'c', 'echo', 5) returned 5",
        "> inner_call b relay('c', 'echo', 5) returned 5",
        ">> inner_call c echo(5) returned 5",
        "call a spoil('b') raised KeyError('b')",
        "> inner_call b echo(1) returned 1 undone",
        "> removal b done undone",
    ]
    assert len({(it.caller.session, it.caller.host, it.caller.program) for it in new.records}) == 1


def test_inner_calls_beyond_the_limit_are_counted(session, new) -> None:
    Vaults(session=session, name="a").repeat(10_003)
    records = list(session.history(after=new.after))
    assert len(records) == 10_002
    assert (records[-1].kind, records[-1].value) == ("omission", 3)


def test_calls_of_transactions(session, new) -> None:
    first, second = (Vaults(session=session, name=name) for name in "ab")
    with session.transaction():
        first.relay("c", "echo", 1)
        second.peek()
    with pytest.raises(ValueError, match=SECRET), session.transaction():  # noqa: PT012
        first.echo(2)
        second.reject(SECRET)
    assert new()[:3] == [
        "transaction done",
        "> call a relay('c', 'echo', 1) returned 1",
        ">> inner_call c echo(1) returned 1",
    ]
    failed, echo, reject = new.records[3:]
    assert (failed.status, echo.undone, reject.status) == ("raised", True, "raised")
    assert SECRET not in repr(new.records)


def test_timers_show_any_arguments_without_running_their_code(cluster, session, new) -> None:
    timed = Vaults(session=session, name="timed")
    timed.later("relay", "b", "fail", "late")
    timed.later_with_anything()
    looks = timed.peek()
    new()
    cluster.advance(hours=1)
    assert new()[:2] == [
        "timer timed relay('b', 'fail', 'late') raised KeyError('late')",
        "> inner_call b fail('late') raised KeyError('late') undone",
    ]
    record = new.records[2]
    price = vault.Price(vault.decimal.Decimal("1.5"), vault.datetime.date(2030, 1, 2))
    assert (record.args, record.caller) == (("<Nosy>", vault.Color.RED, price), None)
    assert record.cut
    assert (record.kwargs["items"][:3], record.kwargs["items"][-1]) == ([0, 1, 2], "…")
    assert timed.peek() == looks


def test_waits_and_the_end_of_a_session(cluster, session, new) -> None:
    holder = concoord.Session(cluster.address)
    Vaults(session=holder, name="w").acquire()
    number = holder.number
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(Vaults(session=session, name="w").acquire)
        assert new.wait(2)[1] == "call w acquire() waiting"
        holder.close()
        waiting.result(30)
    assert new() == [
        "session_end w closed",
        "hook w echo('gone') returned 'gone'",
        "wait_end w acquire() returned True",
    ]
    assert [it.caller.session for it in new.records] == [number, number, session.number]
    assert all(it.caller.host for it in new.records)


def test_cancelled_wait(cluster, new) -> None:
    async def give_up() -> None:
        async with concoord.aio.proxy_for(Vault)(cluster.address, name="c") as proxy:
            taking = asyncio.ensure_future(proxy.take())
            assert await asyncio.to_thread(new.wait, 1) == ["call c take() waiting"]
            taking.cancel()
            (line,) = await asyncio.to_thread(new.wait, 1)
            assert line == "wait_end c take() refused 'the call was cancelled'"

    asyncio.run(give_up())


def test_no_value_of_an_unrecorded_method_is_kept(cluster, session, new) -> None:
    Vaults(session=session, name="s", secret=SECRET)
    secrets = Vaults(session=session, name="s", secret=SECRET)
    secrets.__concoordinit__(SECRET)
    for method in (secrets.store, secrets.wrapped, secrets.overridden):
        assert method(SECRET) == SECRET
    concoord.proxy_for(Safe)(session=session).store(SECRET)
    secrets.spread("t", SECRET)
    secrets.relay_secret("t", "store")
    for call in (lambda: secrets.reject(SECRET), lambda: secrets.relay_secret("t", "reject")):
        with pytest.raises(ValueError, match=SECRET):
            call()
    command = [*CONCOORD, "call", "-b", cluster.address, "store"]
    # The annotation refuses the second argument.
    for argument, is_valid in ((SECRET, True), ([SECRET], False)):
        done = subprocess.run([*command, json.dumps([argument])], capture_output=True, check=False)
        assert (done.returncode == 0) is is_valid, done.stderr
    secrets.later_with_secret()
    cluster.advance(hours=1)
    lines = new()
    assert lines[0] == "creation s done unrecorded"
    assert "call s relay_secret('t', 'store') returned" in lines
    assert [it.method for it in new.records if not it.unrecorded] == [
        "relay_secret",
        "later_with_secret",
    ]
    assert (len(lines), new.records[-1].kind) == (17, "timer")
    assert type(new.records[-1].value) is ValueError
    assert SECRET not in repr(new.records)


def test_watchers_get_no_arguments_of_an_unrecorded_method(session) -> None:
    vault, safe = (concoord.proxy_for(it)(session=session, name="watched") for it in (Vault, Safe))
    changes, of_safe = vault.watch(), safe.watch()
    vault.store(secret=SECRET)
    vault.overridden(SECRET)
    vault.__concoordinit__(SECRET)
    vault.echo(1)
    safe.store(SECRET)
    hidden = [(method, (), {}) for method in ("store", "overridden", "__concoordinit__")]
    assert [next(changes) for _ in range(4)] == [*hidden, ("echo", (1,), {})]
    assert next(of_safe) == hidden[0]


def test_result_of_an_unrecorded_wait_is_not_kept(session, new) -> None:
    secrets = Vaults(session=session, name="u")
    with ThreadPoolExecutor() as threads:
        taken = threads.submit(secrets.take_secret)
        new.wait(1)
        secrets.give()
        assert taken.result(30) == SECRET
    assert new() == ["call u give() returned", "> wait_end u take_secret() returned unrecorded"]


def test_calls_that_no_worker_has_run_have_no_arguments(session, new) -> None:
    with pytest.raises(ObjectCrashedError):
        Vaults(session=session, name="r").crash(SECRET)
    new()
    (record,) = new.records
    assert (record.method, record.status, record.args) == ("crash", "refused", ())


def test_upgrade_names_the_classes() -> None:
    with Cluster(1, [Vault, Safe]) as cluster:
        command = [*CONCOORD, "upgrade", "noted.Door", "--remove", "vault.Safe"]
        subprocess.run([*command, "-b", cluster.address], cwd=CLASSES, check=True)
        with contextlib.closing(concoord.Session(cluster.address)) as session:
            (record,) = session.history()
    assert (record.kind, record.status) == ("upgrade", "returned")
    assert sorted(record.value.pop("classes")) == ["noted.Door", "vault.Vault"]
    assert record.value == {"removed": ["vault.Safe"], "renamed": {}}


def test_unrecorded_changes_nothing_in_unit_tests() -> None:
    objects = LocalObjects(Vault, Safe)
    assert objects.get(Vault, "a").relay("b", "store", SECRET) == SECRET
    assert objects.get(Safe).store(SECRET) == Safe().store(SECRET)
    with pytest.raises(TypeError, match="needs a method, not a property"):
        concoord.unrecorded(property())


def atomic_step(chance: random.Random, _last_number: int):
    program = test_atomic.random_program(chance, 3, is_atomic=True)
    return test_atomic.call(chance.choice(test_atomic.NAMES), "run_atomic", program)


@pytest.mark.parametrize(
    ("classes", "random_step"),
    [
        (
            (test_stored_objects.ACCOUNT, test_stored_objects.HOOKED),
            test_stored_objects.random_step,
        ),
        ((test_atomic.ACCOUNT,), atomic_step),
    ],
)
@pytest.mark.long
def test_all_workers_take_the_same_notes_and_these_change_no_result(classes, random_step) -> None:
    """One worker takes no notes, one gets each step alone, and one restarts from checkpoints."""
    chance = random.Random(0)
    with contextlib.ExitStack() as stack:
        workers = [stack.enter_context(WorkerProcess(*classes)) for _ in range(3)]
        silent, stepwise, _ = workers
        stepwise.notes, workers[2].notes = [], []
        for index in range(1, 120):
            steps = [random_step(chance, silent.number) for _ in range(chance.randrange(1, 5))]
            entry = {"index": index, "clock_ms": index * 100}
            results = [repr(it.apply(*steps, **entry)) for it in (silent, workers[2])]
            alone = [outcome for step in steps for outcome in stepwise.apply(step, **entry)]
            assert results == [repr(alone)] * 2
            if chance.random() < 0.05:
                for worker in workers:
                    worker.checkpoint()
                restarted = stack.enter_context(continued(workers[2], *classes, cached_objects=1))
                restarted.notes, workers[2] = workers[2].notes, restarted
        assert stepwise.notes == workers[2].notes
        assert len(stepwise.notes) > 20
