"""A queue forgets the jobs that an erasure has deleted from the backup that it comes from."""

import datetime
from unittest.mock import Mock

import pytest

import concoord
from concoord.object import _jobrecount
from concoord.object.jobs import Jobs
from concoord.object.storedjob import StoredJob
from concoord.testing import LocalObjects

POLICY = {"max_attempts": 1, "backoff": 0, "max_backoff": 0, "time_limit": None, "concurrency": 1}


@pytest.fixture
def objects():
    return LocalObjects(Jobs, now=datetime.datetime(2040, 1, 1, tzinfo=datetime.UTC))


@pytest.fixture
def queue(objects):
    return objects.get(Jobs, "q")


def take(queue, worker):
    return queue.take(worker, {"task": POLICY}, 1, 0)


def vanish(objects, *ids):
    """Delete jobs, and tell their queue nothing."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(StoredJob, "_report", lambda *_: None)
        for each in ids:
            assert objects.remove(StoredJob, f"q/{each}")


@pytest.mark.parametrize("state", ["ready", "running", "sleeping", "dead", "done"])
def test_missing_job_blocks_nothing_and_is_forgotten(objects, queue, state):
    queue.start("task", id="gone", key="key", delay=60 * (state == "sleeping"))
    if state in ("running", "dead", "done"):
        held = "gone", take(queue, "old")[0]["token"]
    if state == "dead":
        queue.fail(*held, "error", "", True)
    if state == "done":
        queue.finish(*held, b"")
    queue.start("task", id="kept", key="key")
    vanish(objects, "gone")
    assert ([it["id"] for it in queue.find()["jobs"]], queue.show("gone")) == (["kept"], None)
    assert queue.counts()["ready_since"] != 0
    assert queue.show("kept")["waits_for"]

    taken = take(queue, "new")
    objects.advance(1)
    assert [it["id"] for it in taken + take(queue, "new")] == ["kept"]
    assert queue.counts()["tasks"] == {"task": {"running": 1}}
    assert objects.names(StoredJob) == ["q/kept"]


def test_new_worker_counts_no_large_state_but_the_running_jobs(objects, queue, monkeypatch):
    for name in "running", "ready", "kept":
        queue.start("task", id=name, key="key")
    take(queue, "old")
    vanish(objects, "running", "ready")
    monkeypatch.setattr(_jobrecount, "CHECKED_MAX", 1)
    monkeypatch.setattr(concoord, "count", counting := Mock(wraps=concoord.count))
    taken = take(queue, "new")
    objects.advance(1)
    assert [it["id"] for it in taken + take(queue, "new")] == ["kept"]
    assert {it.args[2] for it in counting.call_args_list} == {"running"}


def test_missing_job_of_a_long_line_holds_up_no_other(objects, queue, monkeypatch):
    for name in "gone", "kept":
        queue.start("task", id=name, key="key")
    vanish(objects, "gone")
    monkeypatch.setattr(_jobrecount, "CHECKED_MAX", 1)
    assert [it["id"] for it in take(queue, "new") + take(queue, "new")] == ["kept"]


def test_queue_whose_jobs_are_all_missing_can_be_removed(objects, queue):
    vanish(objects, queue.start("task"))
    assert objects.remove(Jobs, "q")


def test_jobs_may_come_and_go_while_the_queue_counts(objects, queue, monkeypatch):
    def change_jobs_between_parts(self):
        recount(self)
        if self.recount and "b" in self.tasks:
            assert self.recount.last[1] == "c"
            for name in "bg":
                assert (self.cancel(name), self.delete(name)) == (True, True)
            for name in "ah":
                self.start(name, id=name, delay=3600)

    for name in "bcdefg":
        queue.start(name, id=name, delay=3600)
    vanish(objects, "e")
    recount = Jobs._recount
    monkeypatch.setattr(_jobrecount, "READ_MAX", 2)
    monkeypatch.setattr(Jobs, "_recount", concoord.atomic(change_jobs_between_parts))
    take(queue, "new")
    objects.advance(1)
    assert queue.counts()["tasks"] == {it: {"sleeping": 1} for it in "acdfh"}
