"""A job cleans up after a failure in the object that has started it, and is erased with it."""

import contextlib
import shutil
import subprocess
from pathlib import Path
from unittest.mock import Mock

import budgets
import pytest
from budgets import Chat, Tenant
from support.dev import CONCOORD
from support.waiting import until

import concoord
from concoord import Caller
from concoord._base import rules
from concoord._host.runtime import starters
from concoord.exception import FatalJobError, JobFailedError
from concoord.object.jobs import Jobs as Queue
from concoord.object.storedjob import StoredJob
from concoord.proxy.jobs import Jobs
from concoord.testing import Cluster, LocalJobs, LocalObjects


def define_task(jobs):
    @jobs.task(max_attempts=1, time_limit="1h")
    def task(job):
        if job.id.startswith("dead"):
            raise FatalJobError
        if job.id.startswith("waiting"):
            job.wait_for("go")
        if job.id.startswith("parent"):
            child = job.step("create", lambda: task.start(id=f"child of {job.id}").id)
            return job.result_of("child", child)
        if job.id.startswith("reader"):
            return job.results_of("others", ["waiting", "waiting too"])
        return job.step("answer", str, "secret")

    return jobs


@pytest.fixture
def objects():
    return LocalObjects(Tenant, Chat, Queue)


@pytest.fixture
def jobs():
    return define_task(Jobs("127.0.0.1:1", name="q"))


@pytest.fixture(autouse=True)
def local(jobs, objects):
    with LocalJobs(jobs, objects) as local:
        yield local


@pytest.fixture
def tenant(objects):
    return objects.get(Tenant, "ada")


@pytest.mark.parametrize("end", ["cancel", "dead", "lost", "timed out", "remove"])
def test_method_is_called_once_however_the_job_fails(objects, jobs, local, tenant, end):
    handle = jobs.handle(tenant.ask(end))
    if end in ("lost", "timed out"):
        jobs._call("take", "worker", {"task": jobs.tasks["task"].offer()}, 1, 0)
    match end:
        case "cancel":
            handle.cancel()
        case "lost":
            objects.end_session()
            objects.caller = Caller(session=2)
        case "remove":
            objects.remove(StoredJob, f"q/{end}")
    local.advance(hours=2)
    assert tenant.released == [end]
    if end != "remove":
        assert (handle.retry(), handle.cancel(), handle.delete()) == (True, True, True)
    local.advance(days=9)
    assert tenant.released == [end]


def test_method_is_not_called_for_a_job_that_is_done(objects, local, tenant):
    tenant.ask("done")
    local.run()
    objects.remove(StoredJob, "q/done")
    local.advance(days=9)
    assert tenant.released == []


def test_method_needs_no_parameter(local, tenant):
    tenant.ask("dead", "_release_all")
    local.run()
    assert tenant.released == ["all"]


def test_missing_object_is_not_created(objects, jobs, local, tenant):
    tenant.ask("dead")
    concoord.remove(tenant)
    local.advance(1)
    assert (jobs.handle("dead").status(), objects.names(Tenant)) == ("dead", [])
    assert not jobs.show("dead")["warnings"]


def test_method_is_called_only_if_the_cancellation_takes_effect(local, tenant):
    tenant.ask("waiting")
    with pytest.raises(LookupError):
        tenant.give_up("waiting", is_undone=True)
    local.advance(1)
    assert tenant.released == []
    tenant.give_up("waiting", is_undone=False)
    local.advance(1)
    assert tenant.released == ["waiting"]


def test_method_that_raises_is_undone_and_the_job_still_ends(objects, jobs, tenant):
    tenant.set_broken()
    assert jobs.handle(tenant.ask("job")).cancel()
    with contextlib.suppress(ValueError):
        objects.advance(1)
    assert (tenant.released, jobs.handle("job").status()) == ([], "cancelled")


@pytest.mark.parametrize(
    ("method", "error"), [("_missing", AttributeError), ("_needs_more", TypeError), (7, TypeError)]
)
def test_wrong_method_starts_no_job(objects, tenant, method, error):
    with pytest.raises(error, match=r"_missing|on_failure"):
        tenant.ask("job", method)
    assert objects.names(StoredJob) == []


def test_method_is_called_when_its_object_can_be_loaded_again(jobs, local, tenant, monkeypatch):
    handle = jobs.handle(tenant.ask("job"))
    with monkeypatch.context() as patch:
        patch.setattr(starters, "clean_up", Mock(side_effect=ImportError("no module")))
        assert handle.cancel()
        assert "no module" in jobs.show("job")["warnings"][0]
        assert handle.delete()
        local.advance(minutes=5)
    assert tenant.released == []
    local.advance(days=9)
    assert tenant.released == ["job"]


@pytest.mark.parametrize("changed", [None, lambda self, job, why: None], ids=["gone", "needs more"])
def test_method_is_called_when_an_upgrade_has_restored_it(jobs, local, tenant, changed):
    handle = jobs.handle(tenant.ask("job"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Tenant, "_release", changed)
        assert handle.cancel()
        local.advance(minutes=5)
        assert "'_release'" in jobs.show("job")["warnings"][0]
    local.advance(minutes=1)
    assert tenant.released == ["job"]


def test_method_may_lose_its_parameter(jobs, local, tenant, monkeypatch):
    handle = jobs.handle(tenant.ask("job"))
    monkeypatch.setattr(Tenant, "_release", Tenant._release_all)
    assert handle.cancel()
    local.advance(1)
    assert tenant.released == ["all"]


def test_existing_job_must_be_able_to_call_the_method(objects, jobs, local, tenant):
    jobs.start("task", id="waiting for a client")
    for job in "done", "dead", "waiting":
        tenant.ask(job)
    local.run()
    assert (tenant.ask("done"), tenant.ask("waiting")) == ("done", "waiting")
    assert tenant.ask("dead", None) == "dead"
    for job in "dead", "waiting for a client":
        with pytest.raises(ValueError, match="another id"):
            tenant.ask(job)
    with pytest.raises(ValueError, match="another id"):
        objects.get(Tenant, "bob").ask("waiting")


def test_client_can_not_name_a_method_of_an_object(objects):
    with pytest.raises(AttributeError, match="no public method"):
        objects.get(Queue, "q").start_for("key", None, "task")


def test_logged_call_passes_on_failure_to_the_task(jobs, tenant, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(rules, "current", rules.VERSION_5)
        tenant.ask("job")
    assert jobs.show("job")["arguments"] == "on_failure='_release'"


def ids_of(jobs):
    return sorted(it["id"] for it in jobs.find(limit=1000)["jobs"])


@pytest.mark.parametrize("is_removed_before", [False, True])
def test_erasure_reaches_jobs_when_they_have_ended(objects, jobs, local, tenant, is_removed_before):
    for job in "done", "dead", "waiting", "waiting too":
        tenant.ask(job)
    objects.get(Tenant, "bob").ask("of bob")
    jobs.start("task", id="of a client")
    local.run()
    if is_removed_before:
        concoord.remove(tenant)
        assert len(ids_of(jobs)) == 6
    concoord.remove(tenant, erase=True, wait=True)
    assert ids_of(jobs) == ["of a client", "of bob", "waiting", "waiting too"]
    assert concoord.create(tenant)
    jobs.handle("waiting").signal("go")
    jobs.handle("waiting too").cancel()
    local.run()
    assert (ids_of(jobs), tenant.released) == (["of a client", "of bob"], [])
    assert jobs.counts()["tasks"] == {"task": {"done": 2}}


def test_erased_job_stays_until_a_waiting_job_has_read_its_result(jobs, local, tenant):
    first, second = (jobs.handle(tenant.ask(it)) for it in ("waiting", "waiting too"))
    reader = jobs.start("task", id="reader")
    first.signal("go")
    local.run()
    concoord.remove(tenant, erase=True, wait=True)
    second.signal("go")
    assert reader.result() == ["secret", "secret"]
    local.advance(minutes=1)
    assert ids_of(jobs) == ["reader"]


def test_erasure_leaves_the_jobs_that_a_job_has_started(jobs, local, tenant):
    assert jobs.handle(tenant.ask("parent")).result() == "secret"
    concoord.remove(tenant, erase=True, wait=True)
    local.advance(minutes=1)
    assert ids_of(jobs) == ["child of parent"]


def test_erasure_reaches_more_jobs_than_one_step_handles(jobs, local, tenant):
    tenant.ask_often(60)
    for number in range(1, 60):
        jobs.handle(str(number)).cancel()
    concoord.remove(tenant, erase=True, wait=True)
    assert ids_of(jobs) == ["0"]


@pytest.mark.parametrize("place", ["folder", "three replicas"])
def test_job_cleans_up_and_is_erased_with_the_parent_of_its_starter(tmp_path, place):
    with contextlib.ExitStack() as stack:
        if place == "folder":
            db = stack.enter_context(concoord.open(tmp_path / "data", Tenant, Chat))
        else:
            cluster = stack.enter_context(Cluster(3, [Tenant, Chat, Jobs]))
            db = stack.enter_context(concoord.open(cluster.address))
        jobs, tenant = define_task(db.jobs("q")), db.get(Tenant, "ada")
        stack.enter_context(jobs.worker())
        with pytest.raises(JobFailedError):
            jobs.handle(tenant.ask("dead")).result(60)
        until(lambda: tenant.released == ["dead"])
        chat = db.get(Chat, "1", tenant="ada")
        assert jobs.handle(chat.ask("done")).result(60) == "secret"
        waiting = jobs.handle(chat.ask("waiting"))
        stored = [db.get(StoredJob, f"q/{it}") for it in ("dead", "done", "waiting")]
        until(lambda: all(list(concoord.history(it)) for it in stored))

        concoord.remove(tenant, erase=True, wait=True)
        assert ids_of(jobs) == ["waiting"]
        waiting.signal("go")
        until(lambda: not ids_of(jobs))
        until(lambda: not any(list(concoord.history(it)) for it in stored))
        assert not concoord.exists(tenant)


@pytest.mark.long
def test_job_finds_its_starter_after_its_class_was_renamed(tmp_path, monkeypatch):
    source = Path(budgets.__file__)
    shutil.copy(source, tmp_path / "shops.py")
    monkeypatch.chdir(tmp_path)
    with Cluster(1, ["shops.Tenant", Jobs]) as cluster, Jobs(cluster.address, name="q") as jobs:
        with concoord.connect(cluster.address, cls="shops.Tenant", name="ada") as tenant:
            handle = jobs.handle(tenant.ask("job"))
        (tmp_path / "shops.py").write_text(source.read_text().replace("Tenant", "Customer"))
        words = "upgrade", "--rename", "shops.Tenant=shops.Customer", "-b", cluster.address
        subprocess.run([*CONCOORD, *words], check=True)
        handle.cancel()
        with concoord.connect(cluster.address, cls="shops.Customer", name="ada") as customer:
            until(lambda: customer.releases() == ["job"])
            concoord.remove(customer, erase=True, wait=True)
        assert ids_of(jobs) == []
