"""`concoord restore` replaces the data of a folder."""

from __future__ import annotations

import json

import pytest
from support.folders import OPEN, Project
from support.packages import advised_command, kill_after_call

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

    refused = project.command("restore", "saved", "-b", "./data")
    assert (refused.returncode, "Add --replace" in refused.stderr) == (8, True)
    done = project.command("restore", "saved", "-b", "./data", "--replace")
    assert done.returncode == 0, done.stderr
    assert "erased objects are back" in done.stderr
    assert project.output(OPEN + "print(cart.add(3), cart.show())") == "2 [1, 3]"
    assert settings() == before
    assert int(project.output(TOKEN)) > token

    succeed(project, "restore", "data/concoord-open/before-restore-1", "-b", "./data", "--replace")
    assert project.output(SHOW) == "[1, 2]"


@pytest.mark.usefixtures("_saved")
def test_calls_after_the_last_checkpoint_are_replaced_and_kept_in_a_copy(project: Project) -> None:
    count = int(kill_after_call(project, OPEN, "cart.add(1)"))
    succeed(project, "restore", "saved", "-b", "./data", "--replace")
    assert project.output(SHOW) == "[1]"
    of_copy = SHOW.replace("./data", "./data/concoord-open/before-restore-1")
    assert project.output(of_copy) == str([1] * count)


def test_folder_is_restored_into_a_new_one_but_not_while_either_is_open(project: Project) -> None:
    with project.running(OPEN) as program:
        assert program.ask("cart.add(1)") == "1"
        assert "is open" in project.command("restore", "./data", "-b", "./new").stderr
        succeed(project, "snapshot", "save", "saved", "-b", "./data")
        assert "is open" in project.command("restore", "saved", "-b", "./data", "--replace").stderr
        assert program.ask("db.close()") == "None"
    succeed(project, "restore", "./data", "-b", "./new")
    assert project.output(SHOW.replace("./data", "./new")) == "[1]"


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
