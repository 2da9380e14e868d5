"""A program says what it waits for, and an idle program rarely wakes up."""

from __future__ import annotations

import contextlib
import fcntl
import os
import re
import signal
import sys
import time
from pathlib import Path

import pytest
from support.folders import OPEN, SHOP, Project, Terminal
from support.packages import kill_everything
from support.waiting import until


def terminal(project: Project, program: str) -> contextlib.closing[Terminal]:
    return contextlib.closing(Terminal([sys.executable, "-B", "-c", program], project.folder))


def test_program_names_the_gate_and_the_replica_that_starts_or_ends(project: Project) -> None:
    project.write("shop.py", "import os, time\n" + WAITS_IN_REPLICA + SHOP)
    project.write("wait", "")
    project.data.mkdir()
    gate = os.open(project.data, os.O_RDONLY)
    fcntl.flock(gate, fcntl.LOCK_EX)
    with terminal(project, OPEN + "input('open'); db.close(); print('closed')") as program:
        program.read_until(f"waiting for another program that is opening {project.data}")
        os.close(gate)
        program.read_until(f"waiting for the replica of {project.data} to start")
        (project.folder / "wait").unlink()
        program.read_until("open")
        replica = project.replica()
        os.kill(replica, signal.SIGSTOP)
        try:
            program.type("\n")
            program.read_until(f"waiting for the replica of {project.data} to save and end")
        finally:
            os.kill(replica, signal.SIGCONT)
        program.read_until("closed")


WAITS_IN_REPLICA = """
while "CONCOORD_CONSOLE" in os.environ and os.path.exists("wait"):
    time.sleep(0.05)
"""


@pytest.mark.long
def test_program_names_the_repeated_call_that_hangs(project: Project) -> None:
    endless = """
    def spin(self):
        while True:
            pass
"""
    project.write("shop.py", SHOP + endless)
    notice = 'waiting for the call shop.Cart.spin of the object "ada"'
    with terminal(project, OPEN + "cart.spin()") as program:
        program.read_until(notice)
        kill_everything(project)
    project.write("shop.py", SHOP)
    with terminal(project, OPEN + "cart.add(1)") as program:
        program.read_until(notice)


def test_program_does_not_wait_for_an_endless_method_after_ctrl_c(project: Project) -> None:
    project.write(
        "shop.py", SHOP + "\n    def spin(self):\n        while True:\n            pass\n"
    )
    patient = "concoord._client.folder.presence._END_SECONDS_MAX = 3600\n"
    with terminal(project, OPEN + patient + "cart.spin()") as program:
        program.read_until("waiting for the call shop.Cart.spin")
        # The replica would give the method up after some seconds.
        os.kill(project.replica(), signal.SIGSTOP)
        try:
            program.process.send_signal(signal.SIGINT)
            program.read_until("ends by itself. Don't copy the folder until then")
            program.process.wait()
        finally:
            kill_everything(project)


def test_watcher_of_an_idle_program_wakes_twice_a_second(project: Project) -> None:
    watcher = "next(it for it in threading.enumerate() if it.name == 'concoord-folder').native_id"
    with project.running(OPEN + "import threading") as program:
        status = Path(f"/proc/{program.process.pid}/task/{program.ask(watcher)}/status")

        def wake_ups() -> int:
            return int(re.search(r"\nvoluntary_ctxt_switches:\s+(\d+)", status.read_text())[1])

        def is_quiet() -> bool:
            before = wake_ups()
            time.sleep(1)
            return wake_ups() - before <= 3

        until(is_quiet)
