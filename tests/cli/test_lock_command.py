"""The command `concoord lock` in a terminal."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from typing import TYPE_CHECKING

from support.processes import runs

if TYPE_CHECKING:
    from support.cluster import Cluster

COUNTS_INTERRUPTS = """
import signal, time
seen = []
signal.signal(signal.SIGINT, lambda *_: seen.append(1))
print("ready", flush=True)
while not seen:
    time.sleep(0.01)
time.sleep(0.5)  # a second signal would arrive at once
print("interrupts:", len(seen), flush=True)
"""


def test_ctrl_c_reaches_the_command_once(cluster: Cluster) -> None:
    cluster.start("concoord.object.counter.Counter")
    controller, terminal = os.openpty()
    command = ["setsid", "--ctty", sys.executable, "-m", "concoord", "lock", "x", "-b"]
    command += [cluster.bootstrap, "--", sys.executable, "-c", COUNTS_INTERRUPTS]
    program = subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal)
    output = b""
    while b"ready" not in output:
        output += os.read(controller, 1024)
    os.write(controller, b"\x03")
    # The line may arrive in pieces.
    while not (count := re.search(rb"interrupts: (\d+)\s", output)):
        output += os.read(controller, 1024)
    assert count[1] == b"1"
    assert program.wait(20) == 0
    os.close(controller)
    os.close(terminal)


def test_children_of_a_shell_end_before_the_lock_is_released(cluster: Cluster) -> None:
    cluster.start("concoord.object.counter.Counter")
    work = "sh -c 'echo $$; exec sleep 1000'; true"
    command = [sys.executable, "-m", "concoord", "lock", "x", "-b", cluster.bootstrap]
    program = subprocess.Popen([*command, "--", "sh", "-c", work], stdout=subprocess.PIPE)
    assert program.stdout is not None
    worker = int(program.stdout.readline())
    assert runs(worker)
    # Only the shell gets the signal.
    program.terminate()
    assert program.wait(20) == 128 + signal.SIGTERM
    assert not runs(worker)
    program.stdout.close()
