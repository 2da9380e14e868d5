"""The messages about a folder name the right cause, once, and advise only what helps."""

from __future__ import annotations

import contextlib
import json
import sys
from typing import TYPE_CHECKING

import pytest
from support.folders import OPEN, SHOP, Terminal
from support.paths import CONCOORD

if TYPE_CHECKING:
    from support.folders import Project

FAMILY = """
import concoord

@concoord.atomic
class Parent:
    def touch(self):
        self.is_touched = True

@concoord.atomic
class Child:
    by_parent = concoord.Index("parent", references=Parent, on_remove="cascade")

    def __init__(self):
        self.parent = None

    def adopt(self, parent):
        self.parent = parent
"""

RECORDS_URL = """
import concoord, pydantic

@concoord.atomic
class Link:
    @concoord.recorded
    def set(self, url: pydantic.HttpUrl):
        self.url = url
        return url
"""

WAITING_MIGRATION = """
    @concoord.migration(1)
    def wait(self):
        import os
        while concoord.object_name() == "last" and not os.path.exists("go"):
            pass
"""


def notes(project: Project, *words: str) -> str:
    done = project.command(*words, "-b", "./data")
    assert done.returncode == 0, done.stderr
    return done.stderr


def test_erasure_warns_once(project: Project) -> None:
    project.write("shop.py", FAMILY)
    project.output("""
import concoord, shop
db = concoord.open("./data", shop)
db.get(shop.Parent, "ann").touch()
db.get(shop.Child, "bob").adopt("ann")
concoord.remove(db.get(shop.Child, "bob"))
""")
    warned = notes(project, "objects", "remove", "Parent", "ann", "--erase")
    assert warned.count("may have been removed earlier") == 1


@pytest.mark.long
def test_history_and_state_show_the_text_of_a_url(project: Project) -> None:
    project.write("shop.py", RECORDS_URL)
    project.output("""
import concoord, pydantic, shop
concoord.open("./data", shop).get(shop.Link).set(pydantic.HttpUrl("https://a.example/b"))
""")
    history = project.command("objects", "history", "Link", "-b", "./data").stdout
    assert history.count("'https://a.example/b'") == 2, history
    state = project.command("objects", "show", "Link", "--state", "-b", "./data").stdout
    assert "Url('https://a.example/b')" in state


@pytest.mark.long
def test_restore_lists_no_queues_if_there_are_none_and_is_named_as_a_gap(project: Project) -> None:
    project.output(OPEN + "cart.add(1)")
    notes(project, "snapshot", "save", "saved")
    records = project.command("objects", "history", "Cart", "--json", "-b", "./data").stdout
    position = json.loads(records.splitlines()[0])["position"]
    assert "resume" not in notes(project, "restore", "saved", "--replace", "--pause-jobs")
    missing = notes(project, "objects", "history", "--after", position)
    assert "A restore leaves such a gap" in missing


@pytest.mark.long
def test_progress_of_a_rehearsal_names_it_and_reaches_its_end(project: Project) -> None:
    fill = "for name in [*range(299), 'last']: db.get(shop.Cart, str(name)).add(1)"
    project.output(OPEN + fill)
    project.write("shop.py", SHOP + WAITING_MIGRATION)
    command = [*CONCOORD, "upgrade", "Cart", "--rehearse", "-b", "./data"]
    with contextlib.closing(Terminal(command, project.folder)) as terminal:
        terminal.read_until("Rehearsal: Migrated ")
        project.write("go", "")
        terminal.read_until("Rehearsal: Migrated all 300 records.")
        terminal.read_until("the rehearsal succeeded")


@pytest.mark.long
def test_refused_open_advises_a_migration_and_no_options(project: Project) -> None:
    project.output(OPEN + "cart.add(1)")
    project.write("shop.py", SHOP.replace("[]", "[]\n        self.size = len(self.items)"))
    error = project.error(OPEN)
    assert "in a method with @concoord.migration" in error
    assert "__concoord_migrate__" not in error
    assert "concoord upgrade" not in error


@pytest.mark.long
def test_advice_works_for_a_version_that_a_rollback_has_undone(project: Project) -> None:
    def write(field: str) -> None:
        item = f"\n@dataclasses.dataclass\nclass Item:\n    {field}: int = 0\n"
        project.write("shop.py", "import dataclasses" + SHOP + item)

    for field in "grams", "cents":
        write(field)
        project.output(OPEN)
    notes(project, "upgrade", "--rollback")
    write("grams")
    project.output(OPEN + "cart.add(shop.Item(50))")
    write("cents")
    dropped = project.follow_advice(project.error(OPEN), "upgrade")
    assert dropped.returncode == 0, dropped.stderr


def test_class_of_a_script_under_the_profiler_is_refused_with_advice(project: Project) -> None:
    opens = "\nif __name__ == '__main__':\n    concoord.open('./data', Cart)\n"
    project.write("script.py", SHOP + opens)
    done = project.python("-m", "cProfile", "-o", "profile", "script.py")
    # From Python 3.14 on, the profiler makes the script the main module.
    is_refused = "runs inside cProfile: move the class to a module" in done.stderr
    assert is_refused or (sys.version_info >= (3, 14) and done.returncode == 0), done.stderr


def test_copy_of_an_open_folder_fails_with_advice(project: Project) -> None:
    done = project.python("-c", OPEN + "import shutil; shutil.copytree('data', 'copy')")
    assert "socket-close-to-copy-" in done.stderr
