"""Starts the replicas of a benchmark or a test, and reads what processes use. It needs Linux."""

from __future__ import annotations

import contextlib
import ctypes
import os
import re
import shutil
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    import argparse
    from collections.abc import Iterable, Iterator, Sequence

ROOT = Path(__file__).resolve().parent.parent
JOB_PROGRAMS = ROOT / "scripts/job_programs"
REPLICAS = 3
PORTS = range(14000, 14000 + REPLICAS)
ADDRESS = ",".join(f"127.0.0.1:{port}" for port in PORTS)
START_SECONDS_MAX = 300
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
            log = Path(folder, f"replica-{number}.log")
            with log.open("a") as file:
                replica = subprocess.Popen(
                    command, stdout=subprocess.PIPE, stderr=file, text=True, cwd=folder
                )
            replicas.append(replica)
            assert replica.stdout is not None
            if not (line := replica.stdout.readline()):
                problem = f"exit code {replica.wait()} from {' '.join(command)}"
                raise RuntimeError(f"{problem}:\n{log.read_text(errors='replace')[-4000:]}")
            addresses.append(line.split()[0].removeprefix("REPLICA-"))
        yield ",".join(addresses), replicas
    finally:
        for replica in replicas:
            replica.kill()
        for replica in replicas:
            replica.wait()
            if replica.stdout is not None:
                replica.stdout.close()


class DurableReplicas(contextlib.ExitStack):
    """Replicas on `PORTS` that host jobs, and can be started again. All processes end with it."""

    def __init__(self, options: argparse.Namespace, folder: Path) -> None:
        """Start nothing yet."""
        super().__init__()
        self._options, self._folder = options, folder
        self.replicas: dict[int, subprocess.Popen[bytes]] = {}

    def _launch(self, *words: object, **options: Any) -> subprocess.Popen[bytes]:
        program, python = self._options.program.absolute(), self._options.python.absolute()
        command = [str(word) for word in (program, *words, "--python", python)]
        with (self._folder / f"{words[0]}.log").open("a") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log, cwd=self._folder, **options)
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def replica_options(self, port: int) -> list[object]:
        """Return further options of a replica."""
        return []

    def start_replica(self, port: int) -> None:
        """Start a replica, and wait until it serves."""
        words = ["-o", "concoord.object.jobs.Jobs", "-a", "127.0.0.1", "-p", port]
        words += ["--data-dir", port, "--session-timeout", self._options.session_timeout]
        words += self.replica_options(port)
        self.replicas[port] = self._launch(
            "replica", *words, *(["-b", ADDRESS] * bool(self.replicas))
        )
        deadline = time.monotonic() + START_SECONDS_MAX
        while not metrics(port).get("concoord_ready"):
            if self.replicas[port].poll() is not None or time.monotonic() > deadline:
                log = (self._folder / "replica.log").read_text()
                sys.exit(f"the replica on port {port} does not serve:\n{log[-4000:]}")
            time.sleep(0.1)


def metrics(port: int) -> dict[str, int]:
    """Return the integer metrics of a replica; none if it does not answer."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://127.0.0.1:{port}/metrics", timeout=1) as reply:
            found = re.findall(r"^(\w+) (\d+)$", reply.read().decode(), re.MULTILINE)
    except OSError:
        return {}
    return {name: int(value) for name, value in found}


def children_of(pid: int) -> list[int]:
    """Return the processes that a process has started."""
    children: list[int] = []
    # The process or one of its threads may end meanwhile.
    with contextlib.suppress(OSError):
        for task in list(Path(f"/proc/{pid}/task").iterdir()):
            with contextlib.suppress(OSError):
                children += map(int, (task / "children").read_text().split())
    return children


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the processor time of processes and their descendants, including those that ended."""
    seconds = 0.0
    for pid in pids:
        with contextlib.suppress(OSError):
            # The second field is the name of the program, in parentheses. It may contain spaces,
            # so count the fields after it.
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            seconds += sum(map(int, fields[11:15])) / TICKS + cpu_seconds(children_of(pid))
    return seconds


def memory_of(pid: int) -> int:
    """Return the proportional set size of a process and its descendants."""
    try:
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    except OSError:
        return 0
    own = sum(int(line.split()[1]) << 10 for line in lines if line.startswith("Pss:"))
    return own + sum(map(memory_of, children_of(pid)))
