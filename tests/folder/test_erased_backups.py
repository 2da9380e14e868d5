"""An erasure also takes the object out of the automatic backups of a folder."""

from __future__ import annotations

import random
import shutil
import time
from typing import TYPE_CHECKING

import pytest
from support.folders import Project
from support.waiting import until

if TYPE_CHECKING:
    from pathlib import Path

SHOP = """
import concoord

class User:
    by_mail = concoord.Index("mail", unique=True)

    def __init__(self, mail):
        self.mail, self.notes, self.is_kept = mail, concoord.SortedDict({1: mail}), False
        concoord.call_later(3600, "echo", mail)

    def echo(self, text):
        concoord.emit(self.mail)
        return text

    def keep(self):
        self.is_kept = True

    def __concoord_removing__(self):
        if self.is_kept:
            raise ValueError("this user stays")

class Order:
    by_user = concoord.Index("user", references=User, on_remove="cascade")

    def __init__(self, user, address):
        self.user, self.address = user, address
"""

MIGRATION = """
    @concoord.migration({0})
    def _migration_{0}(self):
        self.release = {0}
"""

OPEN = """
import concoord
from shop import Order, User
db = concoord.open("./data", User, Order)

def add(name, secret):
    db.get(User, name, mail=secret).echo("")
    db.get(Order, f"of-{name}", user=name, address=secret)

def erase(name):
    return concoord.remove(db.get(User, name), erase=True)
"""

# One name is the end of the other, as the keys of indexes end with the name.
FILL = OPEN + "add('da', 'secret-1'); add('ada', 'secret-2')\n"
LIST = OPEN + (
    "print(db.count(User), db.count(Order), *db.objects(User), *db.objects(Order),"
    " *(row.name for row in db.find(User.by_mail)))"
)


def migrate(project: Project, last: int, then: str = "") -> None:
    """Install the migrations up to `last`, which saves a backup under two names."""
    project.write("shop.py", SHOP + "".join(map(MIGRATION.format, range(1, last + 1))))
    project.output(OPEN + then)


def files_with(project: Project, secret: str) -> set[str]:
    until(lambda: not project.processes(), 20)
    files = (it for it in project.data.rglob("*") if it.is_file())
    return {it.name for it in files if secret.encode() in it.read_bytes()}


def restore(project: Project, backup: Path) -> None:
    restored = project.command("restore", str(backup), "-b", "./data", "--replace")
    assert restored.returncode == 0, restored.stderr


@pytest.fixture(scope="module")
def migrated(tmp_path_factory: pytest.TempPathFactory) -> Project:
    project = Project(tmp_path_factory.mktemp("migrated"))
    migrate(project, 0, FILL)
    migrate(project, 1)
    assert files_with(project, "secret-1") >= {"backup-1", "migration-1"}
    return project


@pytest.fixture
def backup(project: Project, migrated: Project) -> Path:
    shutil.copytree(migrated.folder, project.folder, dirs_exist_ok=True)
    return project.data / "concoord-open" / "backup-1"


@pytest.mark.long
def test_backups_lose_the_object_and_its_children_and_still_restore(
    project: Project, backup: Path
) -> None:
    project.output(OPEN + "erase('da')")
    assert files_with(project, "secret-1") == set()
    assert files_with(project, "of-da") == set()
    assert files_with(project, "secret-2") >= {"backup-1", "migration-1"}
    restore(project, backup)
    assert project.output(LIST) == "1 1 ada of-ada ada"
    # The unique key is free again.
    project.output(OPEN + "add('bob', 'secret-1')")


@pytest.mark.long
def test_backup_loses_a_built_in_object_and_the_replies_of_a_running_program(
    project: Project,
) -> None:
    migrate(project, 0)
    with project.running(FILL + "from concoord.object.map import Map") as program:
        program.ask("db.get(Map, 'codes').put('da', 'secret-3')")
        assert program.ask("db.get(User, 'da').echo('secret-4')") == "secret-4"
        migrate(project, 1)
        assert program.ask("erase('da'), concoord.remove(db.get(Map, 'codes'), erase=True)")
    project.output(OPEN)
    assert files_with(project, "secret-3") | files_with(project, "secret-4") == set()


@pytest.mark.long
@pytest.mark.usefixtures("backup")
def test_later_backup_keeps_a_new_object_of_the_same_name(project: Project) -> None:
    with project.running(OPEN) as program:
        assert program.ask("erase('da'), add('da', 'secret-3')") == "(True, None)"
        migrate(project, 2)
    project.output(OPEN)
    assert files_with(project, "secret-1") == set()
    assert "backup-2" in files_with(project, "secret-3")


@pytest.mark.usefixtures("backup")
def test_erasure_that_the_object_refuses_leaves_the_backups(project: Project) -> None:
    assert "this user stays" in project.error(OPEN + "db.get(User, 'da').keep(); erase('da')")
    assert "backup-1" in files_with(project, "secret-1")


@pytest.mark.long
@pytest.mark.parametrize("flaw", ["a copy of a whole folder", "damaged"])
def test_erasure_is_refused_if_a_backup_cannot_be_rewritten(
    project: Project, backup: Path, flaw: str
) -> None:
    unfit = backup.with_name("repeated-1")
    if flaw == "damaged":
        unfit.write_bytes(backup.read_bytes().replace(b"secret-2", b"secret-9"))
    else:
        unfit.mkdir()
    error = project.error(OPEN + "erase('da')")
    assert "repeated-1 would keep erased objects" in error
    assert f"it is {flaw}" in error
    assert project.output(LIST).startswith("2 2")
    shutil.move(unfit, project.folder)
    assert project.output(OPEN + "print(erase('da'))") == "True"


@pytest.mark.long
@pytest.mark.usefixtures("backup")
def test_erasure_is_completed_after_a_full_disk_and_a_kill(project: Project) -> None:
    names = project.data / "concoord-open/erased"
    log = project.data / "concoord-open/log"
    with project.running(OPEN) as program:
        assert program.ask("db.count(User)") == "2"
        names.symlink_to("/dev/full")
        assert program.ask("erase('da')") == "True"
        # No checkpoint may let the log forget the erasure.
        until(lambda: "the log grows until there is space" in log.read_text())
        program.process.kill()
        project.kill_replica()
    names.unlink()
    project.output(OPEN)
    assert files_with(project, "secret-1") == set()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_erasure_is_completed_after_kills(project: Project, backup: Path, seed: int) -> None:
    """The first kill follows the reply, and the second may hit the rewriting of a backup."""
    pauses = random.Random(seed)
    with project.running(OPEN) as program:
        assert program.ask("erase('da')") == "True"
        time.sleep(pauses.uniform(0, 0.02))
        program.process.kill()
        project.kill_replica()
    with project.running(OPEN) as program:
        assert program.ask("db.count(User)") == "1"
        time.sleep(pauses.uniform(0, 0.1))
        program.process.kill()
        project.kill_replica()
    project.output(OPEN)
    assert files_with(project, "secret-1") == set()
    restore(project, backup)
    assert project.output(LIST) == "1 1 ada of-ada ada"
