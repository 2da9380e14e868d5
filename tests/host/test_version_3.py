"""The results and records that are new in cluster version 3. `test_undo.py` has the undo."""

import datetime
import re
import time

import pytest
import version3
from support import frames
from support.cluster import Cluster
from support.frames import CallInfo, Raised, WorkerProcess
from support.paths import CLASSES

import concoord
from concoord._host import findings
from concoord.testing import LocalObjects

ORDER, INVOICE = "version3.Order", "version3.Invoice"


@pytest.fixture
def worker():
    with WorkerProcess(ORDER, INVOICE) as started:
        yield started


def call(name, method, *arguments, of=ORDER):
    return method, arguments, CallInfo(of=of, name=str(name))


def reopen(worker):
    assert worker.ask(frames.restore(worker.snapshot())) == ("restored", None)


def listed_types(worker):
    return set(worker.snapshot()[ORDER][b"t"][1].decode().splitlines())


@pytest.mark.heavy
def test_sentinels_last_through_checkpoints_inner_calls_and_upgrades(worker):
    reopen(worker)
    worker.call("add", "unset")
    reopen(worker)
    assert worker.read("known") == worker.call("ask", "other", "known") == [True] * 3
    with WorkerProcess(ORDER) as new:
        assert new.migrate_from(worker) is None
        assert new.read("known") == [True] * 3
    assert LocalObjects(version3.Order).get(version3.Order).ask("other", "known") == [True] * 2


def test_number_of_a_timer_never_cancels_another_one(worker):
    worker.version = 2
    numbers = worker.apply(call("old", "fill"))
    worker.version = 3
    numbers += worker.apply(call("a", "fill"), call("b", "fill"), call("a", "fill", of=INVOICE))
    worker.apply(call("a", "delete object"))
    reopen(worker)
    (own,) = worker.apply(call("a", "fill"), index=2)
    with WorkerProcess(ORDER) as new:
        assert new.migrate_from(worker, "ab") is None
        numbers += new.apply(call("b", "migrated_timer"))
        assert new.apply(*(call("a", "cancel", it) for it in [*numbers, own])) == [False] * 5 + [
            True
        ]
    assert max(numbers) < 2**53


def test_table_lists_its_types_and_timers(worker):
    worker.call("fill")
    reopen(worker)
    worker.apply(call("empty", "cancel", 0))
    assert listed_types(worker) > {
        *(f"type version3:{it}" for it in ["Order", "Customer", "Line", "State"]),
        *("type decimal:Decimal", "type datetime:datetime", "timer expire 1 reason"),
    }


def test_types_of_older_records_are_unknown_until_the_table_is_empty(worker):
    worker.version = 2
    assert b"t" not in worker.snapshot()[ORDER]
    worker.version = 3
    assert worker.checkpoint() == {}
    worker.apply(call("new", "fill"))
    assert listed_types(worker) == {"unknown"}
    worker.apply(call("", "delete object"), call("new", "delete object"))
    assert b"t" not in worker.snapshot()[ORDER]
    worker.call("fill")
    assert "type version3:Order" in listed_types(worker)


@pytest.mark.long
@pytest.mark.heavy
def test_plain_objects_need_no_read_but_others_keep_their_trial_load():
    with WorkerProcess(ORDER, cached_objects=5000) as worker:
        for _ in range(3):
            worker.apply(*(call(name, "fill") for name in range(1100)))
            worker.checkpoint()
        worker.store.read = []
        for start in 0, 550, 0, 550:
            worker.apply(*(call(start + name, "cancel", 0) for name in range(550)))
        assert worker.store.read == []
        worker.apply(call(7, "add", "fragile"), *(call(it, "cancel", 0) for it in range(1100)))
        worker.call("fill")
        failure = worker.checkpoint()
        assert isinstance(failure, Raised)
        assert "'7' of version3.Order can't be pickled: ValueError: never loads" in str(failure)


def test_traceback_has_the_frames_of_the_user_and_the_log_has_level_and_object(tmp_path, request):
    cluster = Cluster(tmp_path)
    request.addfinalizer(cluster.close)
    cluster.start(ORDER, folder=CLASSES)
    with concoord.connect(cluster.bootstrap) as order, pytest.raises(ValueError, match="bad") as it:
        order.ask("b", "complain", "bad")
    assert re.findall(r", in (\w+)", str(it.value.__cause__)) == ["ask", "complain"]
    cluster.until(lambda: re.search(r"ERROR.* version3.Order 'b': root:bad", cluster.log(0)))
    assert re.search(r"WARN.* version3.Order 'b': fine", cluster.log(0))


def test_local_objects_warn_once_of_a_result_that_a_cluster_cannot_send(monkeypatch):
    monkeypatch.setattr(findings, "collectors", [collector := findings.Collector()])
    order = LocalObjects(version3.Order).get(version3.Order)
    assert order.unsendable() == order.unsendable() == {"a": 1}
    (finding,) = collector.findings
    assert re.search(r"Order.unsendable would fail in a cluster: .*UserDict", finding)


def test_advance_moves_the_clock_of_methods_and_not_that_of_the_test():
    objects = LocalObjects(version3.Order, now=datetime.datetime(1970, 1, 2))
    objects.get(version3.Order).fill()
    objects.advance(hours=2)
    assert objects.emitted(version3.Order) == [("late", "1970-01-02 00:01:00", 86_460)]
    assert time.time() > 1e9


def test_model_is_sent_without_its_missing_fields(worker):
    change = version3.Change(price=2)
    worker.version = 2
    assert "attribute 'count': cannot encode" in str(worker.call("swap", change))
    worker.version = 3
    reopen(worker)
    assert worker.call("swap", change) == change
    # It would arrive as 1.
    with pytest.raises(TypeError, match="attribute 'price': cannot encode"):
        concoord.encode(version3.Change(price=change.count))


def test_call_at_takes_a_datetime_with_a_time_zone(worker):
    when = datetime.datetime.fromisoformat("1970-01-02 03:00+02:00")
    worker.version = 2
    assert "needs seconds since 1970" in str(worker.call("expire_at", when))
    worker.version = 3
    assert "with a time zone" in str(worker.call("expire_at", when.replace(tzinfo=None)))
    assert worker.call("expire_at", when) is None
    objects = LocalObjects(version3.Order, now=datetime.datetime(1970, 1, 2))
    objects.get(version3.Order).expire_at(when)
    objects.advance(days=1)
    assert objects.emitted(version3.Order) == [("due", "1970-01-02 01:00:00", when.timestamp())]


def test_setting_an_attribute_of_a_local_proxy_says_what_to_do():
    with pytest.raises(AttributeError, match="can't set 'marks' of Order: call a method"):
        LocalObjects(version3.Order).get(version3.Order).marks = []


def test_returning_a_sentinel_says_what_to_do(worker):
    worker.version = 2
    assert str(worker.call("mark").error) == "the result: cannot encode object"
    worker.version = 3
    assert re.search(r"a sentinel .* member of an enum", str(worker.call("mark").error))
