"""Programs of release 2.2 keep their results with `CONCOORD_COMPAT=2.2`, where 2.3 differs."""

import contextlib
import datetime
import json
import subprocess
import warnings
import zoneinfo
from unittest.mock import Mock

import pytest
from support.dev import CONCOORD
from support.frames import WorkerProcess
from support.local_tasks import deploy, flaky
from support.paths import CLASSES
from support.servers import reserved_port
from written_for_2_2 import Day, Event, Journal, Sheet, Shelf, Shifts

import concoord
from concoord import standin
from concoord.exception import ConcoordWarning, JobFailedError, UnreachableError
from concoord.proxy import Map
from concoord.proxy.jobs import Jobs
from concoord.testing import Cluster, LocalJobs, LocalObjects

VARIABLE = "CONCOORD_COMPAT"
BERLIN = zoneinfo.ZoneInfo("Europe/Berlin")


class Paid(Event):
    """The replicas lack this class."""


class Cancelled(Event):
    pass


@pytest.fixture(scope="module")
def cluster():
    # The replica has the variable, too. Only the variable of each client may count.
    with contextlib.ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(VARIABLE, "2.2")
            cluster = stack.enter_context(Cluster(1, [Journal, Shifts, Sheet, Shelf]))
        yield cluster


@pytest.fixture(params=["2.0", "2.1", "2.2", ""])
def is_old(request, monkeypatch):
    monkeypatch.setenv(VARIABLE, request.param)
    return bool(request.param)


@pytest.fixture
def proxy(cluster, request, is_old):
    """Connects to an object of this test."""
    with contextlib.ExitStack() as stack:

        def connect(cls, **arguments):
            proxy_class = concoord.proxy_for(cls)
            new = proxy_class(cluster.address, name=request.node.name, **arguments)
            return stack.enter_context(new)

        yield connect


@contextlib.contextmanager
def collected_warnings():
    texts = []
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", ConcoordWarning)
        yield texts
    texts += [str(it.message) for it in caught if it.category is ConcoordWarning]


def test_stored_value_keeps_its_class(proxy, is_old):
    journal = proxy(Journal)
    with collected_warnings() as warned:
        journal.append(Paid(1))
        journal.append(Cancelled(1))
    if is_old:
        assert (journal.all(), warned) == ([Paid(1), Cancelled(1)], [])
    else:
        assert journal.all() == [Event(1), Event(1)]
        assert f"gets an instance of Event in place of {__name__}.Paid" in warned[0]
        assert f"gets an instance of Event in place of {__name__}.Cancelled" in warned[1]
    assert journal.attributes() == ["order"]


@pytest.mark.filterwarnings("ignore::concoord.exception.ConcoordWarning")
def test_value_keeps_its_class_in_a_constructor_a_transaction_and_a_field(proxy, is_old):
    journal = proxy(Journal, first=Paid(1))
    assert len(journal.all()) == 1
    with journal.session.transaction():
        journal.append(Paid(2))
        journal.append_day(Day([Paid(3)]))
    cls = Paid if is_old else Event
    assert journal.all() == [cls(1), cls(2), Day([cls(3)])]


@pytest.mark.filterwarnings("ignore::concoord.exception.ConcoordWarning")
def test_value_keeps_its_class_in_local_objects(is_old):
    journal = LocalObjects(Journal).get(Journal)
    journal.append(Paid(1))
    assert journal.all() == [Paid(1) if is_old else Event(1)]


def test_built_in_object_stores_no_mark(monkeypatch):
    with Cluster(1, "concoord.object.map.Map") as cluster:
        for key, connect in enumerate([Map, concoord.connect]):
            with connect(cluster.address) as values:
                monkeypatch.setenv(VARIABLE, "2.2")
                values.put(key, Paid(1))
                monkeypatch.delenv(VARIABLE)
                # This method compares the encodings, so it would notice a mark.
                assert values.compare_and_set(key, Paid(1), None)


@pytest.mark.heavy
@pytest.mark.parametrize(("version", "stored"), [(4, Event(1)), (5, Paid(1))])
def test_mark_counts_only_from_cluster_version_5(version, stored):
    origin = standin.Origin(standin.DATACLASS, False, False, __name__, "Paid")
    marked = standin.Record(origin, {"order": 1}, {"__class__": "keep"})
    with WorkerProcess("written_for_2_2.Journal", version=version) as worker:
        assert worker.call("append", marked) is None
        assert worker.call("all") == [stored]
        assert worker.call("attributes") == ["order"]


def test_times_have_fixed_offsets(proxy, is_old):
    shifts = proxy(Shifts)
    start = datetime.datetime(2026, 10, 24, 22, tzinfo=BERLIN)
    end = datetime.datetime(2026, 10, 25, 6, tzinfo=BERLIN)
    assert shifts.hours(start, end) == (9 if is_old else 8)
    summer_time = datetime.timezone(datetime.timedelta(hours=2))
    assert shifts.noon().tzinfo == (summer_time if is_old else BERLIN)


@pytest.mark.heavy
def test_worker_ignores_the_variable(monkeypatch):
    # A replica removes the variable, but a hosted module could load it from a file of settings.
    monkeypatch.setenv(VARIABLE, "2.2")
    monkeypatch.setattr(WorkerProcess, "template", None)  # a forked worker would lack the variable
    with WorkerProcess("written_for_2_2.Shifts") as worker:
        monkeypatch.delenv(VARIABLE)
        assert worker.call("noon").tzinfo == BERLIN


def notify(jobs, send, record):
    def task(job):
        try:
            return job.step("send", send)
        finally:
            job.step("record", record)

    return deploy(jobs, task, strict_steps=True).start()


@pytest.mark.parametrize("release", ["2.0", "2.1", "2.2", ""])
def test_strict_task_survives_one_passing_error(monkeypatch, release):
    monkeypatch.setenv(VARIABLE, release)
    jobs = Jobs("127.0.0.1:1")
    record = Mock(return_value=None)
    with LocalJobs(jobs):
        handle = notify(jobs, flaky(ConnectionError()), record)
        # With the older values, release 2.3 already makes the failure final.
        if release == "2.2":
            assert handle.result() == "paid"
            assert "'send' will run again" in str(jobs.show(handle.id)["warnings"])
        else:
            with pytest.raises(JobFailedError, match="is final"):
                handle.result()
    assert record.call_count == 1


def test_strict_queue_still_has_final_failures(is_old):
    jobs = Jobs("127.0.0.1:1", strict_steps=True)
    with LocalJobs(jobs), pytest.raises(JobFailedError, match="is final"):
        notify(jobs, flaky(ConnectionError()), int).result()


def test_strict_task_still_declines_a_job_that_does_not_fit(is_old):
    def code_with(step_name):
        def task(job):
            job.step(step_name, int)
            job.sleep("pause", 10)

        return task

    jobs = Jobs("127.0.0.1:1")
    with LocalJobs(jobs) as local:
        handle = deploy(jobs, code_with("card"), strict_steps=True).start()
        local.advance(1)
        deploy(jobs, code_with("renamed"), strict_steps=True)
        local.advance(10)
        assert "skipped the stored step 'card'" in str(jobs.show(handle.id)["waits_for"])


def test_job_that_is_started_by_name_has_its_key_to_itself(is_old):
    jobs = Jobs("127.0.0.1:1")
    with LocalJobs(jobs):
        deploy(jobs, lambda job: None, per_key=2)
        handle = jobs.start("task", key="k")
        handle.result()
        assert jobs.show(handle.id)["per_key"] == (1 if is_old else 2)


def test_loop_reads_by_index(proxy, is_old):
    if is_old:
        assert list(proxy(Sheet)) == [0, 1, 2]
    else:
        with pytest.raises(TypeError, match="cannot encode"):
            list(proxy(Sheet))


def test_loop_creates_no_object(proxy, is_old):
    shelf = proxy(Shelf)
    assert list(shelf) == [0, 1, 2]
    assert concoord.exists(shelf) is not is_old


@pytest.mark.heavy
def test_rules_of_2_3_are_notes(is_old):
    command = [*CONCOORD, "check", "--json", "written_for_2_2.Hall"]
    done = subprocess.run(command, capture_output=True, text=True, cwd=CLASSES)
    rules = [it["rule"] for it in json.loads(done.stdout)]
    if is_old:
        assert (done.returncode, rules, done.stderr.count(": note: ")) == (0, [], 3)
    else:
        assert (done.returncode, rules) == (14, ["order", "address", "random"])


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("release", "timeout", "waited"), [("2.2", 3600, "within 5s"), ("", 7, "within 7s")]
)
def test_session_reports_a_stopped_cluster_before_its_timeout(
    monkeypatch, release, timeout, waited
):
    monkeypatch.setenv(VARIABLE, release)
    with reserved_port() as port, pytest.raises(UnreachableError, match=waited):
        concoord.Session(f"127.0.0.1:{port}", timeout=timeout)
