"""This build opens what releases from 2.1 on have written with `write_records.py`."""

from __future__ import annotations

import json
import shutil

import pytest
from filing import Folder, Owner
from raffle import Raffle
from released.readings import DAY, RELEASED, text
from released.stored_data import CLAIM_VERSION, Stored, grow_to_three
from released.write_records import (
    NAMES,
    OPEN_FOLDER,
    READ_FOLDER,
    DispatchProxy,
    ShelfProxy,
    add_once,
    queue_of,
    read,
    read_version_4,
    read_version_5,
)
from stockroom import KEYS, Shelf
from support.cluster import PATIENCE_SECONDS
from support.paths import CLASSES

import concoord
from concoord.exception import DuplicateError, ObjectCrashedError


@pytest.fixture
def stored(tmp_path, monkeypatch, release):
    with Stored(tmp_path, release, size=1) as stored:
        stored.unpack()
        monkeypatch.setenv("CONCOORD_KEY_FILE", str(stored.folder / "key"))
        yield stored


def serve(stored, source):
    stored.use_stored_python()
    if source == "data folder":
        stored.serve([0])
    else:
        stored.restore_backup(source=source)
    stored.await_raised_version()


@pytest.mark.parametrize("release", ["2.1", "2.2", "2.3", "2.4"])
@pytest.mark.parametrize("source", ["data folder", "backup"])
def test_hosted_objects_jobs_and_schedules_continue(stored, source):
    serve(stored, source)
    session, gateway = stored.session(), stored.open_gateway()
    for name in NAMES:
        recorded = stored.recorded[name]
        assert read(session, name, recorded["position"]) == recorded["values"]
        assert add_once(gateway, name) == {"result": 2}

    jobs = queue_of(session, "by this build")
    stored.advance(DAY + 60)
    with jobs.worker():
        stored.until(jobs.workers)  # the stored class of 2.1 lacks this method
        for name in NAMES:
            recorded = stored.recorded[name]
            assert text(jobs.handle(name).result(PATIENCE_SECONDS)) == recorded["result"]
            assert jobs.handle(recorded["scheduled_job"]).result(PATIENCE_SECONDS) == name
            ((reminder, *_),) = DispatchProxy(session=session, name=name).contents()["reminded"]
            assert reminder.note == "after a day"


@pytest.mark.long
@pytest.mark.parametrize("release", ["2.1", "2.4", "2.2", "2.3"])
def test_single_replica_passes_its_values_to_two_others(stored, release):
    def check() -> None:
        session = stored.session()
        for name in NAMES:
            recorded = stored.recorded[name]
            assert read(session, name, recorded["position"]) == recorded["values"]
            if "version_4" in recorded:
                assert read_version_4(session, name) == recorded["version_4"]
            if "version_5" in recorded:
                position = recorded["raffle_position"]
                assert read_version_5(session, name, position) == recorded["version_5"]

    serve(stored, "data folder")
    grow_to_three(stored)
    check()
    stored.kill(0)
    check()


@pytest.mark.long_after(1)
@pytest.mark.parametrize("release", ["2.2", "2.3", "2.4"])
@pytest.mark.parametrize("source", ["data folder", "backup", "archive"])
def test_indexes_items_blocks_and_stored_failures_continue(stored, source):
    serve(stored, source)
    session = stored.session()
    for name in NAMES:
        shelf, rows = ShelfProxy(session=session, name=name), list(session.find(Shelf.by_key, name))
        assert shelf.keys() == [it.key[1] for it in rows] == KEYS
        for number, (key, cursor) in enumerate(
            zip(KEYS, stored.recorded[name]["cursors"], strict=True)
        ):
            assert shelf.get(key) == number
            assert list(session.find(Shelf.by_key, name, after=cursor)) == rows[number + 1 :]
            with pytest.raises(DuplicateError):
                shelf.place(name, key)
        with pytest.raises(ObjectCrashedError):
            shelf.blocked()
        assert name in stored.ask("timers", "list")

    stored.advance(DAY + 60)
    jobs = queue_of(session, "by this build")
    with jobs.worker():
        for name in NAMES:
            failed = jobs.handle(f"{name}/failed")
            failed.signal("go", 1)
            assert failed.result(PATIENCE_SECONDS) == ("by the release", 1)
            assert jobs.handle(f"{name}/ready").result(PATIENCE_SECONDS) == name
            assert ShelfProxy(session=session, name=name).get("timer") == "after a day"

    stored.ask("upgrade", "--rollback")
    stored.ask("classes", "--write", stored.folder / "code")
    assert "Upgraded" not in (stored.folder / "code/stockroom.py").read_text()


@pytest.mark.long_after(1)
@pytest.mark.parametrize("release", ["2.3", "2.4"])
@pytest.mark.parametrize("source", ["data folder", "backup", "archive"])
def test_secrets_references_migrations_and_races_continue(stored, source):
    serve(stored, source)
    session = stored.session()
    for name in NAMES:
        assert read_version_4(session, name) == stored.recorded[name]["version_4"]

    stored.ask("classes", "--write", code := stored.folder / "code")
    shutil.rmtree(code / "concoord", ignore_errors=True)
    (code / "filing.py").write_text((code / "filing.py").read_text() + "\nUPGRADED = True\n")
    stored.ask("upgrade", "filing", folder=code)
    jobs = queue_of(session, "by this build")
    with jobs.worker():
        for name in NAMES:
            owner = session.get(Owner, name)
            assert (owner.migrations, owner.visit("new")) == (0, 11)
            assert session.count(Folder.by_owner, name) == 4
            concoord.remove(owner)
            assert session.count(Folder.by_owner, name) == 0

            chosen = jobs.handle(f"{name}/chosen")
            chosen.signal("go", 1)
            earlier = "by the release"
            assert chosen.result(PATIENCE_SECONDS) == (earlier, ("quick", earlier), 1)


@pytest.mark.long_after(1)
@pytest.mark.parametrize("release", ["2.4"])
@pytest.mark.parametrize("source", ["data folder", "backup", "archive"])
def test_edits_salted_draws_and_numbers_of_a_class_continue(stored, source):
    serve(stored, source)
    session = stored.session()
    for name in NAMES:
        recorded, raffle = stored.recorded[name], session.get(Raffle, name)
        assert read_version_5(session, name, recorded["raffle_position"]) == recorded["version_5"]
        with pytest.raises(ValueError, match="undone"):
            raffle.draw_and_fail()
        assert raffle.draw_later(30 * DAY) > max(recorded["timers"])
        assert raffle.cancel(recorded["timers"][0])

    stored.advance(DAY + 60)
    for name in NAMES:
        raffle = session.get(Raffle, name)
        stored.until(lambda raffle=raffle: len(raffle.drawn()) > 2)
        # The discarded ticket had the number 2.
        assert list(raffle.drawn()) == [0, 1, 3]


@pytest.mark.long_after(1)
@pytest.mark.parametrize("release", ["2.4"])
@pytest.mark.parametrize("source", ["data folder", "backup"])
def test_number_of_a_migration_that_has_run_stays_taken(stored, source):
    serve(stored, source)
    assert stored.session().get(Raffle, "migrated").migrations == 1
    stored.ask("classes", "--write", code := stored.folder / "code")
    shutil.rmtree(code / "concoord", ignore_errors=True)
    changed = (code / "raffle.py").read_text().replace("count_migration", "count_twice")
    (code / "raffle.py").write_text(changed.replace("+= 1", "+= 2"))
    refusal = stored.run("upgrade", "raffle.Raffle", "-b", stored.bootstrap, folder=code)
    assert refusal.returncode != 0
    assert "count_migration" in refusal.stderr


@pytest.mark.long
@pytest.mark.parametrize("release", ["2.4"])
def test_closed_folder_is_exported_and_opens(stored, project):
    exported = map(json.loads, stored.output("export", "-b", "./folder").splitlines())
    (raffle,) = (it for it in exported if it["type"] == "object" and it["name"] == "spring")
    assert raffle["state"]["prize"].items() >= {"label": "cup", "cents": 50}.items()

    shutil.copy(CLASSES / "raffle.py", project.folder)
    assert project.output(OPEN_FOLDER + READ_FOLDER) == stored.recorded["folder"]
    assert project.output(f"{OPEN_FOLDER}print(it.draw())") == "2"


@pytest.mark.long
@pytest.mark.parametrize("release", ["2.4"])
def test_closed_folder_is_converted_by_its_stored_outlines(stored, project, monkeypatch):
    # No worker can run the stored code on this Python, and the fields have changed their places.
    (site := stored.folder / "site").mkdir()
    (site / "sitecustomize.py").write_text(CLAIM_VERSION.format([3, 99]))
    monkeypatch.setenv("PYTHONPATH", str(site))
    fields = "    label: str\n", "    cents: int\n"
    source = (CLASSES / "raffle.py").read_text()
    assert "".join(fields) in source
    project.write("raffle.py", source.replace("".join(fields), "".join(reversed(fields))))

    assert project.output(OPEN_FOLDER + READ_FOLDER) == stored.recorded["folder"]
    assert (stored.folder / "folder/concoord-open/converted-1").exists()


@pytest.mark.parametrize("release", ["2.2", "2.3", "2.4"])
def test_each_point_of_the_archive_opens(stored):
    assert list(stored.folder.glob("archive/**/*.part"))
    stored.output("archive", "verify", "archive")
    for point, expected in ("full", 0), ("small", 2), ("large", 8):
        lines = stored.output(
            "export", "--backup", "archive", "--at", stored.recorded["points"][point]
        )
        assert [json.loads(it).get("name") for it in lines.splitlines()].count("large") == expected


@pytest.mark.parametrize("release", ["2.1", "2.2", "2.3", "2.4"])
def test_sql_finds_each_exported_object(stored, release):
    exported = map(json.loads, (RELEASED / release / "export.jsonl").read_bytes().splitlines())
    expected = {(it["class"], it["name"]) for it in exported if it["type"] == "object"}
    tables = json.loads(stored.output("sql", "--json", "--backup", "backup"))
    for table in tables:
        # A struct with a mixed field can be used whole only under its other name.
        names = (it["name"] + "_json" * ('_json"' in it["type"]) for it in table["columns"])
        table["row"] = ", ".join(f'"{it}"' for it in names)
    # A condition on all columns makes DuckDB convert each value.
    each = "SELECT '{class}' AS c, object_name AS n FROM \"{name}\" WHERE row({row})::TEXT > ''"
    query = " UNION ".join(each.format(**table) for table in tables)
    rows = json.loads(stored.output("sql", query, "--json", "--backup", "backup"))
    assert {(it["c"], it["n"]) for it in rows} >= expected


@pytest.mark.parametrize("release", ["2.1", "2.2", "2.3", "2.4"])
def test_export_keeps_its_lines_and_keys(stored, release):
    exported = list(map(json.loads, stored.output("export", "--backup", "backup").splitlines()))
    for line in (RELEASED / release / "export.jsonl").read_text(encoding="utf-8").splitlines():
        assert any(json.loads(line).items() <= each.items() for each in exported), line
