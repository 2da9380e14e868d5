"""Starts the replicas of a benchmark, and reads what processes use. It needs Linux."""

from __future__ import annotations

import contextlib
import ctypes
import os
import shutil
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

ROOT = Path(__file__).resolve().parent.parent
REPLICAS = 3
TICKS = os.sysconf("SC_CLK_TCK")
CLONE_NEWNET = 0x4000_0000  # <sched.h>


class Host(NamedTuple):
    """Where a server runs."""

    address: str = "127.0.0.1"
    prefix: tuple[str, ...] = ()
    """The words before a command that run it there, in the same process."""


def run(*command: str) -> str:
    """Run a command and return its output."""
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


def isolate_network() -> bool:
    """As root, move to a new network namespace: another cluster may use the same ports."""
    if not shutil.which("ip") or ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
        return False
    run("ip", "link", "set", "lo", "up")
    return True


@contextlib.contextmanager
def running_replicas(
    program: Path,
    python: Path,
    class_name: str,
    folder: str,
    *options: str,
    durable: bool,
    count: int = REPLICAS,
    hosts: Sequence[Host] = (),
) -> Iterator[tuple[str, list[subprocess.Popen[str]]]]:
    """Run replicas in a folder, on `hosts` if given. Yield their addresses and processes."""
    replicas: list[subprocess.Popen[str]] = []
    addresses: list[str] = []
    try:
        for number, host in enumerate(hosts or [Host()] * count):
            command = [*host.prefix, str(program), "replica", "-a", host.address, "-o", class_name]
            command += ["--python", str(python), *options]
            command += ["-b", addresses[0]] if addresses else []
            command += ["--data-dir", f"{folder}/{number}"] if durable else []
            replica = subprocess.Popen(
                command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, cwd=folder
            )
            replicas.append(replica)
            assert replica.stdout is not None
            if not (line := replica.stdout.readline()):
                raise RuntimeError(f"exit code {replica.wait()} from {' '.join(command)}")
            addresses.append(line.split()[0].removeprefix("REPLICA-"))
        yield ",".join(addresses), replicas
    finally:
        for replica in replicas:
            replica.kill()
        for replica in replicas:
            replica.wait()
            if replica.stdout is not None:
                replica.stdout.close()


def cpu_seconds(replicas: list[subprocess.Popen[str]]) -> float:
    """Return the processor time of the replicas and their workers, user and system."""
    ticks = 0
    lists = [it for each in replicas for it in Path(f"/proc/{each.pid}/task").glob("*/children")]
    workers = [pid for path in lists for pid in path.read_text().split()]
    for pid in [*(replica.pid for replica in replicas), *workers]:
        # The second field is the name of the program, in parentheses. It may contain spaces, so
        # count the fields after it.
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        ticks += int(fields[11]) + int(fields[12])
    return ticks / TICKS


def memory_of(pid: int) -> int:
    """Return the proportional set size of a process and its descendants."""
    try:
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
        tasks = Path(f"/proc/{pid}/task").glob("*/children")
        children = [int(child) for task in tasks for child in task.read_text().split()]
    except OSError:
        return 0
    own = sum(int(line.split()[1]) << 10 for line in lines if line.startswith("Pss:"))
    return own + sum(map(memory_of, children))
