"""This build gives back the answers that `write_replayed.py` has recorded with a release."""

from __future__ import annotations

import contextlib
import shutil

import pytest
from card import Deck
from released.readings import DAY
from released.replayed import LOAD, OPEN_FOLDER, errands, object_at
from released.stored_data import KEEP_SESSIONS, Stored
from support.cluster import PATIENCE_SECONDS

import concoord
import concoord.proxy

RELEASES = ["2.4", "2.0", "2.1", "2.2", "2.3"]
"""The releases that have `killed-1` and `killed-3`."""

KILLED_FOLDERS = [
    "killed-folder",
    "killed-after-early-save",
    "killed-after-undo",
    "killed-after-skipped-call",
    "killed-after-edit",
]


@pytest.fixture
def unpack(tmp_path, monkeypatch):
    with contextlib.ExitStack() as stack:

        def unpack(name: str, size: int = 0) -> Stored:
            stored = stack.enter_context(Stored(tmp_path, name, size))
            stored.unpack()
            monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "key"))
            return stored

        yield unpack


@pytest.fixture
def opened(project, unpack, monkeypatch):
    """Return a function that opens the folder, with the classes that the release has run."""

    @contextlib.contextmanager
    def opened(stored: Stored):
        for name, value in stored.environment.items():
            monkeypatch.setenv(name, value)
        with project.running(OPEN_FOLDER) as program:
            assert program.ask("'open'") == "open"
            with concoord.open(project.data, timeout=PATIENCE_SECONDS) as session:
                yield session
        stored.until(lambda: not project.processes())

    return opened


@pytest.mark.parametrize("name", ["closed-folder", *KILLED_FOLDERS])
def test_folder_has_the_recorded_answers(unpack, opened, name):
    stored = unpack(f"2.4/{name}")
    stored.use_stored_python()
    with opened(stored) as session:
        check_answers(stored, session)
    with opened(stored) as session:
        check_answers(stored, session)
        check_continuation(stored, session)


@pytest.mark.long
def test_unused_counter_of_an_old_folder_is_hidden(project, unpack, opened):
    stored = unpack("2.4/closed-folder")
    stored.use_stored_python()
    exported = project.command("export", "-b", "./data").stdout
    assert '"type":"object"' in exported
    assert 'counter.Counter","name":""' not in exported
    with opened(stored) as session:
        assert not concoord.exists(session.get(concoord.proxy.Counter))


@pytest.mark.long
def test_folder_has_the_answers_of_its_partial_checkpoint(unpack, opened):
    stored = unpack("2.4/killed-after-partial-checkpoint")
    stored.use_stored_python()
    with opened(stored) as session:
        check_answers(stored, session)
        concoord.edit(object_at(session, "notepad.Notepad/unpicklable"), {"attachment": None})
    assert not (stored.folder / "data/partial").exists()
    with opened(stored) as session:
        check_answers(stored, session)


@pytest.mark.long
def test_folder_of_python_3_10_opens_without_that_python(unpack, opened):
    stored = unpack("2.4/python-3.10")
    assert stored.recorded["python"] == [3, 10]
    with opened(stored) as session:
        check_answers(stored, session)
        check_continuation(stored, session)


@pytest.mark.long
def test_backup_of_python_3_10_fills_a_folder_without_that_python(unpack, opened):
    stored = unpack("2.4/python-3.10")
    shutil.rmtree(stored.folder / "data")
    stored.output("restore", "backup", "-b", "./data")
    with opened(stored) as session:
        check_answers(stored, session)


@pytest.mark.long_after(1)
@pytest.mark.parametrize(
    ("name", "source"),
    [("closed-folder", "backup"), ("archive", "archive"), ("python-3.10", "backup")],
)
def test_restored_cluster_has_the_recorded_answers(unpack, name, source):
    stored = unpack(f"2.4/{name}")
    if name != "python-3.10":
        stored.use_stored_python()
    stored.restore_backup(source=source)
    stored.await_raised_version()
    check_answers(stored, stored.session())
    check_continuation(stored, stored.session())


@pytest.mark.long_after(1)
@pytest.mark.parametrize("release", RELEASES)
def test_killed_replica_has_the_recorded_answers(unpack, release):
    stored = unpack(f"{release}/killed-1", size=1)
    stored.use_stored_python()
    stored.serve([0], *KEEP_SESSIONS)
    stored.await_raised_version()
    check_answers(stored, stored.session())
    stored.restart(*KEEP_SESSIONS)
    check_answers(stored, stored.session())
    check_continuation(stored, stored.session())


@pytest.mark.long_after(1)
@pytest.mark.parametrize("name", ["2.4/stopped-3", *(f"{it}/killed-3" for it in RELEASES)])
@pytest.mark.parametrize("missing", ["longest", None, "middle", "shortest"])
def test_replicas_with_logs_of_different_lengths_have_the_recorded_answers(unpack, name, missing):
    stored = unpack(name, size=3)
    stored.use_stored_python()
    # Replicas start in the order of their numbers, so the missing one gets the last number.
    by_length = stored.recorded["shortest_log_first"]
    if missing:
        absent = by_length[["shortest", "middle", "longest"].index(missing)]
        (stored.folder / str(absent)).rename(stored.folder / "absent")
        if absent != 2:
            (stored.folder / "2").rename(stored.folder / str(absent))
        (stored.folder / "absent").rename(stored.folder / "2")
    stored.serve(range(2 if missing else 3), *KEEP_SESSIONS)
    stored.await_raised_version()
    check_answers(stored, stored.session())

    if missing:
        stored.serve([2], *KEEP_SESSIONS)
    members = stored.compare()["members"]
    assert sorted(member["id"] for member in members) == stored.recorded["members"]
    # The answers then come from the copy of another replica.
    stored.kill(stored.leader())
    check_answers(stored, stored.session())
    check_continuation(stored, stored.session())


def check_answers(stored: Stored, session: concoord.Session) -> None:
    for place, answers in stored.recorded["answers"].items():
        found = object_at(session, place).read()
        if LOAD in place:
            # The last call of each client got no answer, so it may have taken effect or not.
            assert len(found) <= len(answers) + 1, place
            found = found[: len(answers)]
        assert found == answers, place

    for place, (position, expected) in stored.recorded["events"].items():
        with contextlib.closing(
            concoord.events(object_at(session, place), after=position)
        ) as events:
            found = [next(events) for _ in expected]
        assert [[it.position, it.value] for it in found] == expected

    if ranking := stored.recorded.get("ranking"):
        assert list(session.get(Deck, "indexes").ranking()) == ranking


def check_continuation(stored: Stored, session: concoord.Session) -> None:
    """Each waiting job finishes with its stored step, and each pending timer fires once."""
    for job_id, argument in stored.recorded["jobs"].items():
        jobs = errands(session, "by this build")
        with jobs.worker():
            jobs.handle(job_id).signal("go", 1)
            assert jobs.handle(job_id).result(PATIENCE_SECONDS) == (argument, "by the release", 1)

    stored.advance(DAY + 60)
    for place in stored.recorded["timers"]:
        notepad, count = object_at(session, place), len(stored.recorded["answers"][place])
        (fired,) = stored.until(lambda notepad=notepad, count=count: notepad.read()[count:])
        assert fired.startswith("tail draw_later: fired = ")
