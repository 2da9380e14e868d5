"""`concoord restore` replaces the data of a folder."""

from __future__ import annotations

import json
import shutil
import time

import pytest
from support.folders import OPEN, SHOP, Project
from support.packages import advised_command, follow_advice, kill_after_call, kill_everything
from support.paths import CONCOORD

SHOW = OPEN + "print(cart.show())"
TOKEN = OPEN + "from concoord.object.lock import Lock; it = db.get(Lock, 'a'); it.acquire()\n"
TOKEN += "print(it.token)"


def succeed(project: Project, *words: str) -> str:
    done = project.command(*words)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture
def _saved(project: Project) -> None:
    """A backup `saved` with the item 1."""
    project.output(OPEN + "cart.add(1)")
    succeed(project, "snapshot", "save", "saved", "-b", "./data")


@pytest.mark.long
@pytest.mark.usefixtures("_saved")
def test_restore_goes_back_and_can_be_undone(project: Project) -> None:
    def settings() -> tuple[str, object]:
        cluster = json.loads(succeed(project, "snapshot", "show", "./data", "--json"))["cluster"]
        quotas = json.loads(succeed(project, "quota", "-b", "./data", "--json"))
        return cluster, quotas["stored"]["quota"]

    project.output(OPEN + "cart.add(2)")
    succeed(project, "quota", "-b", "./data", "--quota", "3GiB")
    before = settings()
    token = int(project.output(TOKEN))

    for target in "./data", "./missing":
        assert "nothing has changed" in succeed(
            project, "restore", "saved", "-b", target, "--dry-run"
        )
    assert not (project.folder / "missing").exists()
    refused = project.command("restore", "saved", "-b", "./data")
    assert (refused.returncode, "Add --replace" in refused.stderr) == (8, True)
    done = project.command("restore", "saved", "-b", "./data", "--replace")
    assert done.returncode == 0, done.stderr
    assert "erased after the time of the source come back" in done.stderr
    assert project.output(OPEN + "print(cart.add(3), cart.show())") == "2 [1, 3]"
    assert settings() == before
    assert int(project.output(TOKEN)) > token

    succeed(project, "restore", "data/concoord-open/before-restore-1", "-b", "./data", "--replace")
    assert project.output(SHOW) == "[1, 2]"


@pytest.mark.long
@pytest.mark.usefixtures("_saved")
def test_calls_after_the_last_checkpoint_are_replaced_and_kept_in_a_copy(project: Project) -> None:
    count = int(kill_after_call(project, OPEN, "cart.add(1)"))
    succeed(project, "restore", "saved", "-b", "./data", "--replace")
    assert project.output(SHOW) == "[1]"

    undo = "restore", "data/concoord-open/before-restore-1", "-b", "./data", "--replace"
    follow_advice(project, project.command(*undo).stderr)
    succeed(project, *undo)
    assert project.output(SHOW) == str([1] * count)


@pytest.mark.long
@pytest.mark.usefixtures("_saved")
def test_restore_keeps_revocations_and_tells_readers_of_events(project: Project) -> None:
    project.write("shop.py", SHOP + "    def ring(self): concoord.emit('ring')\n")
    succeed(project, "key", "client", "web", "--call", "*", "-o", "web.token", "-b", "./data")
    succeed(project, "key", "revoke", "web", "-b", "./data")
    first_event = "events = concoord.events(cart); cart.ring(); print(next(events).position)"
    position = project.output(OPEN + first_event)
    succeed(project, "restore", "saved", "-b", "./data", "--replace")
    read = f"concoord.events(cart, after={position}).next(timeout=0.1)"
    assert project.error(OPEN + read).startswith("EventsLostError")
    assert "revoked" in project.command("objects", "-b", "./data", "--key", "web.token").stderr


@pytest.mark.long
def test_backup_with_an_unfinished_job_pauses_the_queues(project: Project) -> None:
    def pauses(*words: str) -> bool:
        if "--replace" not in words:
            shutil.rmtree(project.folder / "new", ignore_errors=True)
        done = project.command("restore", *words, "-b", "./new")
        assert done.returncode == 0, done.stderr
        (queue,) = json.loads(succeed(project, "jobs", "-b", "./new", "--json"))
        assert ("concoord jobs resume mail -b /" in done.stderr) == queue["paused"]
        return queue["paused"]

    project.output(OPEN + "db.jobs('mail').start('send', id='1')")
    succeed(project, "snapshot", "save", "unfinished", "-b", "./data")
    assert pauses("unfinished")
    assert not pauses("unfinished", "--no-pause-jobs")
    assert not pauses("./data")
    assert pauses("./data", "--replace"), "an old copy of the folder would repeat jobs"
    assert pauses("./data", "--pause-jobs")

    succeed(project, "jobs", "cancel", "mail", "1", "-b", "./data")
    succeed(project, "snapshot", "save", "finished", "-b", "./data")
    assert not pauses("finished")
    assert succeed(project, "calls", "list", "-b", "./new", "--json").strip() == "[]"


@pytest.mark.usefixtures("_saved")
@pytest.mark.long
@pytest.mark.parametrize("share", [0.8, 0.6, 0.2, 0.4, 0.5, 0.7, 0.75, 0.85, 0.9, 0.95])
def test_killed_restore_leaves_the_old_data_or_the_new_data(project: Project, share) -> None:
    """`share` is the part of a restore's duration after which the command is killed."""
    restore = "restore", "saved", "-b", "./data", "--replace"
    start = time.monotonic()
    succeed(project, *restore)
    duration = time.monotonic() - start
    project.output(OPEN + "cart.add(2)")
    with project.started(*CONCOORD, *restore):
        time.sleep(share * duration)
        kill_everything(project)
    shown = project.output(SHOW)
    assert shown in {"[1]", "[1, 2]"}
    if shown == "[1]":
        succeed(project, "restore", "data/concoord-open/before-restore-2", *restore[2:])
        assert project.output(SHOW) == "[1, 2]"


@pytest.mark.usefixtures("_saved")
def test_folder_whose_data_a_restore_has_moved_aside_does_not_start_empty(project) -> None:
    succeed(project, "rebuild", "--for-restore", "--data-dir", "data")
    error = project.error(SHOW)
    succeed(project, *(it.replace("BACKUP", "saved") for it in advised_command(error)))
    assert project.output(SHOW) == "[1]"


@pytest.mark.usefixtures("_saved")
def test_folder_of_another_program_is_refused_in_the_words_of_a_folder(project: Project) -> None:
    refused = project.command("restore", "saved", "-b", "./")
    assert "which is not a file of ConCoord" in refused.stderr


@pytest.mark.long
def test_folder_is_restored_into_a_new_one_but_not_while_either_is_open(project: Project) -> None:
    with project.running(OPEN) as program:
        assert program.ask("cart.add(1)") == "1"
        assert "is open" in project.command("restore", "./data", "-b", "./new").stderr
        succeed(project, "snapshot", "save", "saved", "-b", "./data")
        assert "is open" in project.command("restore", "saved", "-b", "./data", "--replace").stderr
        assert program.ask("db.close()") == "None"
    succeed(project, "restore", "./data", "-b", "./new")
    assert project.output(SHOW.replace("./data", "./new")) == "[1]"


@pytest.mark.long
@pytest.mark.usefixtures("_saved")
@pytest.mark.parametrize("lost", ["log-*", "identity"])
def test_damaged_folder_advises_a_restore_that_keeps_its_files(project: Project, lost) -> None:
    for file in project.data.glob(lost):
        file.unlink()
    error = project.error(SHOW)
    assert "--data-dir" not in error
    succeed(project, *(it.replace("BACKUP", "saved") for it in advised_command(error)))
    assert project.output(SHOW) == "[1]"
    assert list(project.data.glob("replaced-1/store-*"))


def test_folder_that_others_can_change_needs_trust(project: Project) -> None:
    project.output(OPEN + "cart.add(1)")
    project.data.chmod(0o777)
    refused = project.command("restore", "./data", "-b", "./new")
    assert (refused.returncode, "--trust" in refused.stderr) == (8, True)
