"""This build opens what release 2.1 has written. `write_records.py` shows what that contains."""

from __future__ import annotations

import json
import shutil
import threading

import pytest
from released.readings import DAY, RELEASED, text
from released.stored_data import Stored
from released.write_records import NAMES, DispatchProxy, add_once, queue_of, read
from support.cluster import PATIENCE_SECONDS

from concoord._jobs.fit import unfit_jobs
from concoord.exception import NoSuchMethodError


@pytest.fixture
def stored(tmp_path, monkeypatch):
    with Stored(tmp_path, "2.1", size=1) as stored:
        stored.unpack()
        monkeypatch.setenv("CONCOORD_KEY_FILE", str(stored.folder / "key"))
        yield stored


@pytest.mark.parametrize("source", ["data folder", "backup"])
def test_hosted_objects_jobs_and_schedules_continue(stored, source):
    stored.use_stored_python()
    if source == "backup":
        stored.restore_backup()
    else:
        stored.serve([0])
    stored.await_raised_version()
    session, gateway = stored.session(), stored.open_gateway()
    for name in NAMES:
        recorded = stored.recorded[name]
        assert read(session, name, recorded["position"]) == recorded["values"]
        assert add_once(gateway, name) == {"result": 2}

    jobs = queue_of(session, "by this build")
    with pytest.raises(NoSuchMethodError, match="concoord upgrade"):
        jobs.workers()
    if source == "backup":
        stored.ask("classes", "--write", stored.folder / "code")
        shutil.rmtree(stored.folder / "code/concoord", ignore_errors=True)
        assert "concoord upgrade Jobs" in str(unfit_jobs(session).gaps)
        is_upgraded = threading.Event()
        running = jobs.task(lambda job: job.step("wait", is_upgraded.wait) and job.attempt).start()
        with jobs.worker():
            stored.until(lambda: running.status() == "running")
            stored.ask("upgrade", "Jobs", folder=stored.folder / "code")
            stored.until(jobs.workers)
            is_upgraded.set()
            assert running.result(PATIENCE_SECONDS) == 1
    stored.advance(DAY + 60)
    with jobs.worker():
        for name in NAMES:
            recorded = stored.recorded[name]
            assert text(jobs.handle(name).result(PATIENCE_SECONDS)) == recorded["result"]
            assert jobs.handle(recorded["scheduled_job"]).result(PATIENCE_SECONDS) == name
            ((reminder, *_),) = DispatchProxy(session=session, name=name).contents()["reminded"]
            assert reminder.note == "after a day"


def test_export_keeps_its_lines_and_keys(stored):
    exported = list(map(json.loads, stored.output("export", "--backup", "backup").splitlines()))
    for line in (RELEASED / "2.1/export.jsonl").read_text(encoding="utf-8").splitlines():
        assert any(json.loads(line).items() <= each.items() for each in exported), line
