"""A folder looks like a folder: it shows no address, no members, and no unused counter."""

from __future__ import annotations

import json
import re
import shlex
from typing import TYPE_CHECKING

import pytest
from support.folders import OPEN, SHOP, Project
from support.waiting import until

if TYPE_CHECKING:
    from collections.abc import Iterator

    from support.folders import Program

pytestmark = pytest.mark.cluster

OF_A_CLUSTER = re.compile(r"100::|leader|member|voter|Counter")
USAGE = 2

PROGRAM = f"""{OPEN}
from concoord.proxy import Counter, Lock
cart.add(1)
lock = db.get(Lock, "door")
lock.acquire()
db.jobs("mail").start("send")
"""


@pytest.fixture(scope="module")
def opened(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Project, Program]]:
    project = Project(tmp_path_factory.mktemp("appearance"))
    with project.running(PROGRAM) as program:
        assert program.ask("'open'") == "open"
        yield project, program
    until(lambda: not project.processes())


def output(project: Project, line: str, code: int = 0) -> str:
    done = project.command(*shlex.split(line), "-b", "./data")
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


@pytest.mark.parametrize(
    "line",
    [
        "status",
        "status --json",
        "classes",
        "locks",
        "locks --json",
        "objects",
        "objects history",
        "objects history --json",
        "export",
        "sql",
        "snapshot save saved",
        "top --interval 1ms",
        "top --interval 1ms --json",
        "clock",
        "clock --json",
        "quota --json",
        "jobs",
        "key client web --read *",
    ],
)
def test_command_shows_nothing_of_a_cluster(opened, line: str) -> None:
    project, _ = opened
    shown = output(project, line)
    assert shown.strip()
    assert not OF_A_CLUSTER.search(shown), shown


def test_status_has_the_path_the_health_and_the_classes(opened) -> None:
    project, _ = opened
    text = output(project, "status")
    assert text.startswith("health: serves calls\n")
    assert re.search(rf"^folder {project.data} hosts .*shop\.Cart", text, re.MULTILINE)
    status = json.loads(output(project, "status --json"))
    assert (status["folder"], status["health"]["serves"]) == (str(project.data), True)
    assert status["disk"]["free"] > 0
    assert status["history"]["limit"] > 0


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("members", "is for clusters"),
        ("members add 127.0.0.1:1", "is for clusters"),
        ("force-solo", "is for clusters"),
        ("status --wait", "omit it for a folder"),
        ("top --member 127.0.0.1:1", "omit it for a folder"),
        ("upgrade --wait", "is converted when it is opened"),
        ("call add [1]", "--class"),
        ("call get --name tea", "--class"),
    ],
)
def test_command_for_a_cluster_is_refused(opened, line: str, advice: str) -> None:
    assert advice in output(opened[0], line, USAGE)


@pytest.mark.long
def test_refused_upgrade_names_the_folder(opened) -> None:
    project, _ = opened
    failing = "\n    @concoord.migration(1)\n    def fail(self):\n        raise KeyError\n"
    project.write("shop.py", SHOP + failing)
    try:
        assert "the upgrade failed on this folder" in output(project, "upgrade Cart", 8)
        assert "100::" not in output(project, "upgrade Cart --dry-run --json")
    finally:
        project.write("shop.py", SHOP)


def test_rotation_of_the_key_advises_a_command_that_works(project: Project, monkeypatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(project.folder))
    project.output(OPEN)
    advice = output(project, "key rotate --key concoord/keys").partition("\n  concoord ")[2]
    assert f"-b {project.data} " in advice
    assert project.command(*shlex.split(advice)).returncode == 0


def test_python_names_the_path(opened) -> None:
    project, program = opened
    for expression in "db", "db.get(Counter)", "db.events(shop.Cart)":
        assert f" at {project.data}" in program.ask(f"repr({expression})")


def test_error_of_a_folder_without_a_replica_has_no_address(project: Project) -> None:
    late = "at = db._client.bootstrap; db.close(); concoord.Session(at, timeout=0.1)"
    error = project.error(OPEN + late)
    assert error.startswith("UnreachableError")
    assert "100::" not in error


@pytest.mark.long
def test_counter_appears_once_it_is_used(project: Project) -> None:
    def has_counter() -> list[bool]:
        return ["Counter" in output(project, it) for it in ("export", "objects", "classes")]

    unused = "print(concoord.exists(db.get(Counter)), db.get(Counter).get())"
    assert project.output(PROGRAM + unused) == "False 0"
    assert has_counter() == [False, False, False]
    assert project.output(PROGRAM + "print(concoord.create(db.get(Counter), 7))") == "True"
    assert has_counter() == [True, True, True]
    assert output(project, "call --class Counter add_and_get [-7]") == "0\n"
    assert has_counter() == [True, True, True], "it was created with an argument"
