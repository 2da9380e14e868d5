"""Objects whose records can't be loaded."""

import pytest
import version4
from support import frames
from support.frames import CallInfo, Emitted, Parked, Skip, Woken, WorkerProcess
from support.paths import CLASSES
from support.waiting import until

import concoord
from concoord.exception import ConcoordWarning, ObjectCrashedError, ObjectRemovedError

FRAGILE = "version4.Fragile"


def call(name, method, *arguments, session=1):
    return method, arguments, CallInfo(name=name, session=session)


@pytest.fixture(scope="module")
def tables():
    """Return the stored tables with two objects: `ann`, which can be broken, and `joann`.

    The second name ends with the first, to reveal code that matches record keys by their ends.
    """
    with WorkerProcess(FRAGILE) as worker:
        worker.apply(call("ann", "fill", "broken"), call("joann", "fill", "sound"))
        waiting = "wait", (), CallInfo(name="ann", session=2, sequence=7)
        assert worker.apply(waiting) == [Parked()]
        return worker.snapshot()


@pytest.fixture
def worker(tables, monkeypatch):
    monkeypatch.setenv(version4.BROKEN, "1")
    with WorkerProcess(FRAGILE) as started:
        assert started.ask(frames.restore(tables)) == ("restored", None)
        started.index = 100
        yield started


def keys_of(name, worker):
    """Return the first byte of each record key of an object, which tells the kind of record.

    It first lets the worker delete the items of removed objects.
    """
    worker.apply(("__concoordwake__", ()))
    keys = worker.snapshot()[FRAGILE]
    own = [key for key in keys if name in key and (name == b"joann" or b"joann" not in key)]
    return bytes(sorted({key[0] for key in own}))


def assert_is_removed(worker):
    woken, existed = worker.apply(("delete object", (), {"force": True}, CallInfo(name="ann")))
    assert existed is True
    assert isinstance(woken, Woken)
    assert (woken.session, woken.sequence) == (2, 7)
    assert isinstance(woken.outcome.error, ObjectRemovedError)
    assert keys_of(b"ann", worker) == b""
    assert set(b"cimos") <= set(keys_of(b"joann", worker))
    assert worker.read("query failed timers") == []
    assert worker.apply(call("bob", "fill", "broken"), call("ann", "size")) == [None, 0]


def test_calls_raise_the_reason_and_leave_the_record(worker, tables):
    calls = call("ann", "ring"), call("ann", "size"), call("joann", "ask", "ann")
    for outcome in worker.apply(*calls):
        assert isinstance(outcome.error, ObjectCrashedError)
        assert "'ann' of version4.Fragile can't be loaded: ImportError" in str(outcome.error)
    assert worker.apply(call("joann", "size")) == [2]
    assert worker.snapshot()[FRAGILE][b"oann"] == tables[FRAGILE][b"oann"]
    assert worker.store.failure is None


def test_removal_deletes_all_its_records_and_ends_its_parked_calls(worker):
    (refused,) = worker.apply(call("ann", "delete object"))
    assert isinstance(refused.error, ObjectCrashedError)
    assert_is_removed(worker)


def test_its_timer_is_listed_as_failed_and_delays_no_other(worker):
    worker.apply(("__concoordwake__", ()), clock_ms=6000)
    assert worker.wake_at is None
    assert worker.apply(call("joann", "size")) == [3]
    ((_, name, [(_, method, _, _)]),) = worker.read("query failed timers")
    assert (name, method) == ("ann", "__load__")
    worker.apply(call("ann", "ring"))
    assert len(worker.read("query failed timers")) == 1
    assert_is_removed(worker)


def test_its_timer_fires_once_it_can_be_loaded(worker, monkeypatch):
    worker.apply(("__concoordwake__", ()), clock_ms=6000)
    monkeypatch.delenv(version4.BROKEN)
    with WorkerProcess(FRAGILE) as repaired:
        assert repaired.ask(frames.restore(worker.snapshot())) == ("restored", None)
        repaired.apply(call("ann", "ask", "joann"), index=200, clock_ms=7000)
        assert repaired.apply(call("ann", "size"), clock_ms=8000) == [3]


def test_call_that_is_cancelled_meanwhile_stays_cancelled(worker, monkeypatch):
    cancel = "__concoordcancel__", CallInfo(name="ann", session=2, sequence=7)
    worker.apply(cancel)
    worker.apply(call("ann", "ring"))
    monkeypatch.delenv(version4.BROKEN)
    with WorkerProcess(FRAGILE) as repaired:
        assert repaired.ask(frames.restore(worker.snapshot())) == ("restored", None)
        repaired.apply(call("ann", "ring"), index=200)
        outcomes = repaired.apply(call("ann", "delete object"))
        assert not any(isinstance(outcome, Woken) for outcome in outcomes)


def test_removal_does_without_a_load_that_the_log_skips(tables):
    with WorkerProcess(FRAGILE) as worker:
        assert worker.ask(frames.restore(tables)) == ("restored", None)
        worker.index = 100
        worker.store.read.clear()
        worker.send(frames.skip(worker.number + 1, [Skip(1, [])]))
        assert_is_removed(worker)
        assert worker.store.read.count(b"oann") <= 1, "only the new object is looked for"


def test_removal_of_a_sound_object_runs_its_hook(worker):
    emitted, existed = worker.apply(call("joann", "delete object"))
    assert isinstance(emitted, Emitted)
    assert existed is True


def test_replica_serves_on_and_the_commands_handle_the_object(site):
    def run(*words):
        command = site.command("dev", *words, "-b", site.address())
        return "".join(command.communicate(timeout=60))

    site.write(0, (CLASSES / "version4.py").read_text(), "version4.py")
    site.start(0, "-o", FRAGILE)
    proxy = concoord.proxy_for(version4.Fragile)
    with proxy(site.address(), name="ann") as ann:
        ann.fill("broken")
    run("snapshot", "save", "backup")
    site.kill()
    site.cluster.environment[version4.BROKEN] = "1"
    site.start(0)
    until(lambda: "__load__" in run("timers", "list"))
    assert "a package is missing" in run("timers", "retry", "Fragile")
    with proxy(site.address(), name="ann") as ann:
        with pytest.raises(ObjectCrashedError, match="a package is missing"):
            ann.size()
        with pytest.raises(ObjectCrashedError, match="a package is missing"):
            concoord.remove(ann)
        with pytest.warns(ConcoordWarning, match="has not done its work"):
            assert concoord.remove(ann, force=True)
        assert ann.size() == 0
    assert "__load__" not in run("timers", "list")
