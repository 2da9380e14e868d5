"""This build opens what release 2.1 has written. `write_records.py` shows what that contains."""

from __future__ import annotations

import json

import pytest
from readings import DAY, text
from replicas import HERE, PATIENCE_SECONDS, THIS_BUILD
from stored_data import Stored
from write_records import NAMES, DispatchProxy, add_once, queue_of, read


@pytest.fixture
def stored(tmp_path, monkeypatch):
    with Stored(tmp_path, "2.1") as stored:
        stored.unpack()
        monkeypatch.setenv("CONCOORD_KEY_FILE", str(stored.key_file))
        yield stored


@pytest.mark.parametrize("source", ["data folder", "backup"])
def test_hosted_objects_jobs_and_schedules_continue(stored, source):
    stored.use_stored_python()
    if source == "backup":
        stored.restore()
    else:
        stored.boot = stored.addresses[0]
        stored.start([0], THIS_BUILD)
    session, gateway = stored.session(), stored.open_gateway()
    for name in NAMES:
        recorded = stored.recorded[name]
        assert read(session, name, recorded["position"]) == recorded["values"]
        assert add_once(gateway, name) == {"result": 2}

    stored.advance(DAY + 60)
    jobs = queue_of(session, "by this build")
    with jobs.worker():
        for name in NAMES:
            recorded = stored.recorded[name]
            assert text(jobs.handle(name).result(PATIENCE_SECONDS)) == recorded["result"]
            assert jobs.handle(recorded["scheduled_job"]).result(PATIENCE_SECONDS) == name
            ((reminder, *_),) = DispatchProxy(session=session, name=name).contents()["reminded"]
            assert reminder.note == "after a day"


def test_export_keeps_its_lines_and_keys(stored):
    exported = list(map(json.loads, stored.run("export", "--backup", "backup").splitlines()))
    for line in (HERE / "2.1/export.jsonl").read_text(encoding="utf-8").splitlines():
        assert any(json.loads(line).items() <= each.items() for each in exported), line
