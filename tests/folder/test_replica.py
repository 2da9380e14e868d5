"""The replica of a folder: its checkpoints, its random numbers, its size and its sleep."""

from __future__ import annotations

import os
import shutil
import signal
import time
from typing import TYPE_CHECKING

import pytest
from support.folders import OPEN, SHOP
from support.processes import wake_ups
from support.waiting import until

from concoord._concoord import IS_PORTABLE

if TYPE_CHECKING:
    from support.folders import Program, Project

pytestmark = pytest.mark.cluster

DRAWING = """
    def draw(self):
        import secrets
        print("drawing", flush=True)
        self.items.append(secrets.token_hex(8))
        return self.items[-1]
"""

MIGRATION = """
    def __concoord_migrate__(self):
        import secrets
        self.items.append(secrets.token_hex(8))
"""


def disk_bytes(project: Project) -> int:
    return sum(512 * path.lstat().st_blocks for path in project.data.rglob("*"))


def kill(project: Project, program: Program) -> None:
    """Kill the program and the replica, so that the replica makes no last checkpoint."""
    replica = project.replica()
    os.kill(replica, signal.SIGSTOP)
    program.process.kill()
    program.process.wait()
    os.kill(replica, signal.SIGKILL)
    until(lambda: not project.processes())


def outputs_of_two_copies(project: Project, program: str) -> list[str]:
    # A killed replica leaves its socket, which `copytree` can't copy.
    shutil.copytree(
        project.data, project.folder / "copy", ignore=shutil.ignore_patterns("socket-*")
    )
    return [project.output(program), project.output(program.replace("./data", "./copy"))]


def test_copies_repeat_logged_draws_and_then_draw_different_secrets(project: Project) -> None:
    project.write("shop.py", SHOP + DRAWING)
    with project.running(OPEN) as program:
        drawn = program.ask("cart.draw()")
        kill(project, program)
    outputs = outputs_of_two_copies(project, OPEN + "cart.draw(); print(*cart.show())")
    first, second = map(str.split, outputs)
    assert first[0] == second[0] == drawn
    assert first[1] != second[1]


@pytest.mark.long
def test_migrations_of_two_copies_draw_different_secrets(project: Project) -> None:
    project.output(OPEN + "cart.add('tea')")
    project.write("shop.py", SHOP + MIGRATION)
    first, second = outputs_of_two_copies(project, OPEN + "print(cart.show()[1])")
    assert first != second


@pytest.mark.long
def test_closed_folder_is_small_and_repeats_no_call(project: Project) -> None:
    project.write("shop.py", SHOP + DRAWING)
    # Each call takes a block of the log, so these make the log grow.
    program = OPEN + "for _ in range(300): cart.add(1)\ncart.draw()"
    assert "drawing" in project.python("-c", program).stderr
    assert disk_bytes(project) <= 2 << 20
    done = project.python("-c", OPEN + "print(len(cart.show()))")
    assert (done.stdout, done.stderr) == ("301\n", "")


@pytest.mark.long
@pytest.mark.skipif(IS_PORTABLE, reason="only Linux tells a sleeping worker that its replica died")
def test_idle_folder_sleeps_and_repeats_no_call_after_a_kill(project: Project) -> None:
    def is_quiet() -> bool:
        start = time.monotonic()
        before = wake_ups(replica)
        time.sleep(2)
        return wake_ups(replica) - before <= 10 * (time.monotonic() - start)

    project.write("shop.py", SHOP + DRAWING)
    with project.running(OPEN) as program:
        drawn = program.ask("cart.draw()")
        replica = project.replica()
        until(lambda: any(drawn.encode() in it.read_bytes() for it in project.data.glob("store-*")))
        until(is_quiet)
        kill(project, program)
    done = project.python("-c", OPEN + "print(*cart.show())")
    assert done.stdout.strip() == drawn
    assert done.stderr.count("drawing") == 0
