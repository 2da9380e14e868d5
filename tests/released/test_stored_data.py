"""This build opens what release 2.0 has written. `write_data.py` shows what the data contains."""

from __future__ import annotations

import contextlib
import json
import queue
import random
import re
import runpy
import shutil
import time
from typing import TYPE_CHECKING

import pytest
from depot import Parcel, UnknownParcelError
from released.readings import DAY, HOSTED, NAMES, VERSION, Gateway, Objects, read_all, text
from released.stored_data import KEEP_SESSIONS, Stored, recorded_by
from support.cluster import PATIENCE_SECONDS
from support.paths import CLASSES

import concoord
from concoord.exception import AccessDeniedError, FenceError, RateLimitedError
from concoord.proxy.counter import Counter
from concoord.proxy.ratelimiter import RateLimiter
from concoord.proxy.schedule import Schedule

if TYPE_CHECKING:
    from collections.abc import Iterator


RECORDED = recorded_by("2.0")
TOKENS = RECORDED["fencing_tokens"]


@pytest.fixture
def stored(tmp_path, monkeypatch) -> Iterator[Stored]:
    with Stored(tmp_path, "2.0", size=3) as stored:
        stored.unpack()
        monkeypatch.setenv("CONCOORD_KEY_FILE", str(stored.folder / "key"))
        yield stored


@pytest.mark.long
def test_backup_is_exported_as_it_is_after_the_conversion(stored):
    def export(*words: str) -> dict[tuple[str, str], list[dict]]:
        objects: dict[tuple[str, str], list[dict]] = {}
        for line in list(map(json.loads, stored.output("export", *words).splitlines()))[1:-1]:
            objects.setdefault((line["class"], line["name"]), []).append(line)
        return objects

    old = export("--backup", "backup")
    assert {cls for cls, _ in old} >= {it.removeprefix("-o") for it in HOSTED}
    (depot,) = old["depot.Depot", NAMES[0]]
    assert depot["state"]["parcels"]
    for key, parcel in depot["state"]["parcels"].items():
        assert (parcel["$class"], parcel["id"]) == ("depot.Parcel", key)
    assert depot["timers"][0]["method"] == "_reminded"
    rows = json.loads(stored.output("sql", "FROM Depot", "--json", "--backup", "backup"))
    parcels = {it["object_name"]: it["parcels"] for it in rows}[NAMES[0]]
    labels = {key: it["label"] for key, it in depot["state"]["parcels"].items()}
    assert {key: it["label"] for key, it in parcels.items()} == labels

    stored.use_stored_python()
    stored.restore_backup()
    stored.await_raised_version()
    new = export("-b", stored.bootstrap)
    assert new["depot.Depot", NAMES[0]][0]["state"]["parcels"] == depot["state"]["parcels"]
    assert new.keys() == old.keys()
    for key, lines in old.items():
        assert [it.get("value") for it in new[key]] == [it.get("value") for it in lines], key


def test_data_folders_have_every_value_with_two_replicas_and_with_three(stored):
    stored.use_stored_python()
    # Replica 0 was killed. Replica 2 is away, so the other two raise the cluster version alone.
    stored.serve([0, 1], *KEEP_SESSIONS)
    gateway = stored.open_gateway()
    check_values(stored, gateway)
    shipped = Objects(stored.session(), "last").Depot.contents()["shipped"]
    assert text([parcel.id for parcel in shipped]) == RECORDED["last_shipped"]
    assert stored.compare()["version"] == VERSION
    show = "objects", "show", "depot.Depot", NAMES[0], "-b", stored.bootstrap
    assert stored.output(*show, "--state", "--path", "<timers>.0.method") == "'_reminded'\n"

    stored.serve([2], *KEEP_SESSIONS)
    quotas = stored.until(lambda: stored.status()["quotas"])
    assert 0 < quotas["memory"]["used"] < quotas["memory"]["quota"]
    check_values(stored, gateway)
    stored.restart(*KEEP_SESSIONS)
    check_values(stored, gateway)
    check_continuation(stored, gateway)

    # Each replica has used its own folder, and not the state of another one.
    assert sorted(member["id"] for member in stored.compare()["members"]) == RECORDED["members"]
    assert not any("snapshot sent" in stored.log(n) for n in range(3))


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.long
def test_conversion_survives_kills(stored, seed):
    """The replicas are killed as soon as one creates its store, and then at later writes."""
    stored.use_stored_python()
    pause = random.Random(seed)

    def writes() -> set[tuple[str, int]]:
        with contextlib.suppress(FileNotFoundError):
            return {(str(it), it.stat().st_mtime_ns) for it in stored.folder.glob("?/store-*")}
        return set()

    for longest_pause in 0.002, 0.02, 0.1:
        before, end = writes(), time.monotonic() + PATIENCE_SECONDS
        for n in range(3):
            stored.launch(n, "replica", "-b", stored.bootstrap, *KEEP_SESSIONS)
        while writes() == before:
            assert time.monotonic() < end, stored.logs()
            time.sleep(0.001)
        time.sleep(pause.uniform(0, longest_pause))
        for process in stored.replicas:
            process.kill()
        for n in range(3):
            stored.kill(n)

    stored.serve([0, 1, 2], *KEEP_SESSIONS)
    stored.await_raised_version()
    check_values(stored, stored.open_gateway())
    assert sorted(member["id"] for member in stored.compare()["members"]) == RECORDED["members"]
    assert not any("damaged" in stored.log(n) for n in range(3))


def test_backup_has_every_value_with_its_stored_code(stored):
    stored.use_stored_python()
    stored.restore_backup()
    gateway = stored.open_gateway()
    check_values(stored, gateway)
    limiter = RateLimiter(session=stored.session(), name=NAMES[0], rate=1, per=DAY)
    # The stored source of the limiter lacks this method.
    assert (limiter.remaining("key"), limiter.remaining("unused")) == (0, 1)
    check_continuation(stored, gateway)


@pytest.mark.long
def test_backup_has_every_value_after_migration_to_the_code_of_this_build(stored):
    shutil.copy(CLASSES / "depot.py", stored.folder)
    stored.restore_backup(*HOSTED)
    gateway = stored.open_gateway()
    check_values(stored, gateway)
    limiter = RateLimiter(session=stored.session(), name=NAMES[0], rate=1, per=DAY)
    assert (limiter.remaining("key"), limiter.remaining("unused")) == (0, 1)
    check_continuation(stored, gateway)


@pytest.mark.long
def test_stored_holders_and_waiters_end_with_their_sessions(stored):
    stored.use_stored_python()
    stored.restore_backup()
    stored.await_raised_version()

    def describe(cls: type) -> set[str]:
        with contextlib.closing(concoord.Session(stored.bootstrap)) as session:
            limit = {"rate": 1} if cls is RateLimiter else {}
            return {cls(session=session, name=it, **limit).text().split(", ", 1)[1] for it in NAMES}

    assert describe(Schedule) == {"attempt 2 is running, 1 waiting"}
    assert describe(RateLimiter) == {"1 waiting"}
    stored.restart("--session-timeout", "2")
    stored.until(lambda: describe(Schedule) == {"not running, 0 waiting"})
    assert describe(RateLimiter) == {"0 waiting"}


@pytest.mark.long
def test_schedules_keep_their_rules_and_runs_and_gain_the_methods_of_this_build(stored):
    stored.use_stored_python()
    stored.restore_backup()
    session = stored.session()
    for name in NAMES:
        schedule = Schedule(session=session, name=name)
        due_ms = int(RECORDED["values"][f"Schedule {name}: status.due_ms"])
        assert schedule.rule().every.seconds == 1
        assert schedule.next_due().timestamp() == due_ms / 1000
        assert len(schedule.holders()) == 1

    nightly = Schedule(session=session, name="nightly", every=DAY, catch_up="latest")
    due = nightly.next_due()
    nightly.pause()
    nightly.resume()
    assert nightly.next_due() == due


@pytest.mark.long
def test_backup_gains_a_class(stored):
    shutil.copy(CLASSES / "depot.py", stored.folder)
    (stored.folder / "bell.py").write_text("class Bell:\n    def ring(self):\n        return 1\n")
    stored.restore_backup("-o", "bell.Bell")
    gateway = stored.open_gateway()
    check_values(stored, gateway)
    with concoord.connect(stored.bootstrap, cls="bell.Bell") as bell:
        assert bell.ring() == 1
    check_continuation(stored, gateway)


def check_values(stored: Stored, gateway: Gateway) -> None:
    values = read_all(stored.session(), gateway)
    # From version 2 on, the description of a hosted object has its parked calls and its holders.
    added = re.compile(r"(Depot|Schedule|RateLimiter) .*described\.(parked|holders|waiters)")
    expected = {place: it for place, it in RECORDED["values"].items() if not added.match(place)}
    assert {place: values.get(place) for place in expected} == expected


def check_continuation(stored: Stored, gateway: Gateway) -> None:
    """Check what no read shows: how the stored state behaves from now on."""
    check_tokens(stored)
    check_generated_proxy(stored)
    session = stored.session()
    for name in NAMES:
        check_calls(stored, gateway, Objects(session, name), name)
    stored.advance(DAY + 60)
    Counter(session=session, name="tick").increment()
    for name in NAMES:
        check_timers_have_fired(gateway, Objects(session, name), name)
    check_ready_made_classes(stored, session)
    session.close()

    stored.restart("--session-timeout", "1")
    stored.until(
        lambda: stored.run("locks", "--json", "-b", stored.bootstrap).stdout.strip() == "[]"
    )
    stored.restart(*KEEP_SESSIONS)
    for name in NAMES:
        check_sessions_have_ended(stored, Objects(stored.session(), name), name)


def check_tokens(stored: Stored) -> None:
    def counter(token: str) -> Counter:
        return Counter(f"{stored.bootstrap}?key={stored.folder / token}.token", name="tokens")

    with counter("writer") as writer, counter("reader") as reader:
        writer.increment()
        assert reader.get() == 1
        with pytest.raises(AccessDeniedError):
            reader.increment()
    with pytest.raises(AccessDeniedError, match="revoked"), counter("revoked") as revoked:
        revoked.get()


def check_generated_proxy(stored: Stored) -> None:
    generated = runpy.run_path(str(stored.folder / "depotproxy.py"))["Depot"]
    with generated(stored.bootstrap, name="generated") as depot:
        parcel = depot.receive("new")
        assert isinstance(parcel, Parcel)
        assert depot.find(parcel)
        assert depot.ship() == parcel
        with pytest.raises(UnknownParcelError):
            depot.find(parcel)


def check_calls(stored: Stored, gateway: Gateway, objects: Objects, name: str) -> None:
    """Stored items come out in order, and stored calls are woken."""
    path = f"call/Counter/add_and_get?name={name}"
    assert gateway.ask("POST", path, [2], Idempotency_Key=name) == {"result": 42}
    assert objects.Counter.get() == 42
    with stored.unpickle(f"guarded-{name}") as log:
        assert log.append("under the stored fencing token") == 3
    assert [objects.Queue.get_nowait() for _ in range(3)] == ["a", "b", "waited"]
    assert [objects.PriorityQueue.get_nowait()[1] for _ in range(3)] == ["first", "second", "third"]
    assert objects.DelayQueue.get_nowait() == "ready"
    with pytest.raises(queue.Empty):
        objects.DelayQueue.get_nowait()
    assert objects.LockingQueue.holds(TOKENS[f"day {name}"])

    assert objects.Barrier.wait(0) == 1
    assert objects.DoubleBarrier.enter(0)
    assert objects.DoubleBarrier.n_within() == 2
    assert objects.CountDownLatch.count_down(2) == 0
    objects.Semaphore.release()
    assert objects.Semaphore.getvalue() == 0
    for cls in "CountDownLatch", "Semaphore":
        assert gateway.describe(cls, name)["parked"] == 0
    assert not objects.Lock.acquire(blocking=False)

    limiter = stored.unpickle(f"limiter-{name}")
    with contextlib.closing(limiter), pytest.raises(RateLimitedError) as limited:
        limiter.acquire("key", timeout=0)
    # One unit is used, and the stored call waits for the next one.
    assert DAY < limited.value.retry_after <= 2 * DAY
    assert DAY < stored.unpickle("error").retry_after <= 2 * DAY


def check_timers_have_fired(gateway: Gateway, objects: Objects, name: str) -> None:
    assert objects.DelayQueue.get_nowait() == "delayed"
    assert objects.Map.keys() == ["plain", (1, 2), "ephemeral"]
    assert not objects.LockingQueue.holds(TOKENS[f"day {name}"])
    assert objects.LockingQueue.holds(TOKENS[f"session {name}"])
    depot = objects.Depot.contents()
    assert [reminder.note for reminder, *_ in depot["reminded"]] == ["at once", "after a day"]
    assert depot["couriers"] == []
    assert gateway.describe("Event", name)["parked"] == 0
    assert gateway.ask("POST", f"call/RateLimiter/__str__?name={name}")["result"].endswith(
        " 0 waiting"
    )


def check_ready_made_classes(stored: Stored, session: concoord.Session) -> None:
    """The proxies of this build work in a cluster that an older release has created."""
    schedule = Schedule(session=session, name="new", every=DAY)
    due = schedule.next_due()
    stored.advance(DAY)
    schedule.take().release()
    with schedule.take() as run:
        assert (run.due, run.attempt, run.failures) == (due, 2, 1)
    assert (schedule.next_due() - due).total_seconds() == DAY

    limiter = RateLimiter(session=session, name="new", rate=1, per=DAY, burst=3)
    limiter.acquire(cost=2)
    with limiter, pytest.raises(RateLimitedError):
        limiter.acquire(timeout=0)


def check_sessions_have_ended(stored: Stored, objects: Objects, name: str) -> None:
    with stored.unpickle(f"guarded-{name}") as log, pytest.raises(FenceError):
        log.append("too late")
    for lock in objects.Lock, objects.RLock, objects.Condition, objects.Semaphore:
        assert lock.acquire(blocking=False)
        assert lock.token > TOKENS[f"Lock {name}"]
    assert objects.ReadWriteLock.acquire_write(blocking=False)
    assert objects.BoundedSemaphore.getvalue() == 3
    assert objects.Election.leader() is None
    assert objects.Map.keys() == ["plain", (1, 2)]
    assert objects.Membership.members() == ["added"]
    items = [objects.LockingQueue.get(block=False)[1] for _ in range(3)]
    assert items == ["for a day", "for the session", "free"]
    assert objects.Depot.contents()["gate"] == (False, 0)

    # The stored run was never completed, so it is repeated.
    with Schedule(**objects.arguments).take(timeout=0) as run:
        due_ms = RECORDED["values"][f"Schedule {name}: status.due_ms"]
        assert (run.due.timestamp() * 1000, run.failures) == (int(due_ms), 1)
        assert run.token > TOKENS[f"Schedule {name}"]
