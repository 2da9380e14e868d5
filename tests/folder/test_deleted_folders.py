"""A data folder that is deleted, replaced or moved while it is open."""

from __future__ import annotations

import os
import shutil
import signal
from typing import TYPE_CHECKING

import pytest
from support.cluster import Cluster
from support.folders import OPEN, Project
from support.processes import runs
from support.waiting import until

if TYPE_CHECKING:
    from pathlib import Path

GONE = "was deleted or replaced while it was open"

PROGRAM = f"""{OPEN}
import pickle, threading
copy = pickle.loads(pickle.dumps(db.get(shop.Cart, "ada")))

def outcome(call, *arguments):
    try:
        return call(*arguments)
    except Exception as error:
        return f"{{type(error).__name__}}: {{error}}"

def is_watching():
    return "concoord-folder" in [it.name for it in threading.enumerate()]
"""


def delete(data: Path) -> None:
    # The program or the replica may create a file meanwhile.
    until(lambda: shutil.rmtree(data, ignore_errors=True) or not data.exists())


def empty(data: Path) -> None:
    for file in data.iterdir():
        if file.is_file():
            file.unlink(missing_ok=True)


def replace(data: Path) -> None:
    data.rename(data.with_name("old"))
    data.mkdir()


@pytest.mark.long_after(1)
@pytest.mark.parametrize("destroy", [delete, empty, replace])
def test_calls_raise_and_the_program_says_why_once(project: Project, destroy, capfd) -> None:
    waiter = """
lock, waited = db.get(concoord.proxy.Lock, "door"), []
lock.acquire()
wait = db.get(concoord.proxy.Event, "never").wait
waiter = threading.Thread(target=lambda: waited.append(outcome(wait)))
waiter.start()
"""
    with project.running(PROGRAM + "import concoord.proxy" + waiter) as program:
        assert program.ask("copy.add(1)") == "1"
        replica = project.replica()
        destroy(project.data)
        until(lambda: program.ask("is_watching()") == "False")
        for call in "outcome(cart.add, 2)", "outcome(copy.add, 2)", "waiter.join() or waited[0]":
            assert program.ask(call).startswith(f"FolderError: {project.data} {GONE}")
        assert program.ask("lock.lost") == "True"
        until(lambda: not runs(replica))
    assert capfd.readouterr().err.count(GONE) == 1


def test_replica_ends_by_itself_and_writes_nothing_to_the_new_folder(project: Project) -> None:
    with project.running(OPEN) as program:
        assert program.ask("cart.add(1)") == "1"
        replica = project.replica()
        os.kill(program.process.pid, signal.SIGSTOP)
        replace(project.data)
        until(lambda: not runs(replica))
    assert list(project.data.iterdir()) == []
    assert GONE in (project.folder / "old/concoord-open/log").read_text()


def test_program_can_empty_its_folder_and_open_it_again_at_once(project: Project) -> None:
    again = """
import os, shutil
cart.add(1)
os.mkdir("old")
for name in os.listdir("data"):
    os.rename(f"data/{name}", f"old/{name}")
print(concoord.open("./data", shop).get(shop.Cart, "ada").add(2), outcome(cart.add, 3))
"""
    assert project.output(PROGRAM + again).startswith("1 FolderError")


@pytest.mark.long
def test_moved_folder_ends_its_sessions_and_loses_nothing(project: Project) -> None:
    moved = project.folder / "moved"
    with project.running(PROGRAM) as program:
        assert program.ask("cart.add(1)") == "1"
        project.data.rename(moved)
        until(lambda: program.ask("is_watching()") == "False")
        error = program.ask("outcome(cart.add, 2)")
        assert error.startswith(f"FolderError: {project.data} was moved while it was open")
        assert "a call that was running may have taken effect" in error
        assert program.ask("concoord.open('./moved').get(shop.Cart, 'ada').add(3)") == "2"
    until(lambda: not project.processes())
    assert not list(moved.glob("*/socket-*"))
    moved.rename(project.data)
    assert project.output(OPEN + "print(cart.show())") == "[1, 3]"


@pytest.mark.long
@pytest.mark.parametrize("destroy", [delete, empty, replace])
def test_next_write_is_not_answered(project: Project, destroy) -> None:
    with project.running(PROGRAM) as program:
        assert program.ask("cart.add(1)") == "1"
        destroy(project.data)
        assert program.ask("outcome(cart.add, 2)").startswith("FolderError")


def test_lone_replica_answers_no_write_without_its_folder(tmp_path: Path) -> None:
    with Cluster(tmp_path, "--data-dir=data") as cluster:
        cluster.start("concoord.object.counter.Counter")
        cluster.ask("call", "increment")
        delete(tmp_path / "data")
        assert cluster.run("call", "increment", "--timeout=1s", "-b", cluster.bootstrap).returncode
        assert cluster.replicas[0].wait(60) != 0
        assert GONE in cluster.log(0)
