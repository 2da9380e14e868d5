"""Mix two releases in one cluster under load. `make test-upgrade` builds them and runs this.

The new release has protocol version 3: see `crates/concoord-core/tests/next_version.patch`.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

OLD, NEW = sys.argv[1:]
ADDRESSES = [f"127.77.{os.getpid() % 256}.{n}:14000" for n in (1, 2, 3)]
BOOT = ("-b", ",".join(ADDRESSES))


def run(program: str, *arguments: str) -> str:
    """Run a command against the cluster. It must succeed."""
    return subprocess.check_output([program, *arguments, *BOOT], text=True, timeout=60).strip()


def cluster_version() -> int:
    """Ask with the old release, which must understand the new one."""
    return json.loads(run(OLD, "status", "--json"))["version"]


class Cluster(ExitStack):
    """Three durable replicas, and three clients that increment the counter."""

    def __init__(self) -> None:
        """Create the folder."""
        super().__init__()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.log = self.folder / "log"
        self.replicas: dict[int, subprocess.Popen[str]] = {}
        self.clients = [OLD] * 3
        self.results: list[list[str]] = [[], [], []]

    def spawn(self, *command: str) -> subprocess.Popen[str]:
        """Start a process, which is killed at the end."""
        with self.log.open("a") as log:
            pipe = subprocess.PIPE
            process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, text=True)
        self.callback(self.enter_context(process).kill)
        return process

    def start(self, n: int, program: str) -> subprocess.Popen[str]:
        """Start a replica, after stopping its last process."""
        if n in self.replicas:
            self.replicas[n].terminate()
            self.replicas[n].wait()
        command = [
            "replica",
            "-o",
            "concoord.object.counter.Counter",
            "-a",
            ADDRESSES[n].split(":")[0],
        ]
        self.replicas[n] = self.spawn(program, *command, *BOOT, "--data-dir", f"{self.folder}/{n}")
        return self.replicas[n]

    def exchange(self, n: int, program: str) -> None:
        """Exchange a replica and then a client, under load."""
        with ThreadPoolExecutor() as threads:
            started = threads.submit(lambda: self.start(n, program).stdout.readline())
            while not started.done():
                list(threads.map(self.increment, range(3)))
            assert "connected." in started.result(), self.log.read_text()
            self.clients[n] = program
            end = time.monotonic() + 1
            while time.monotonic() < end:
                list(threads.map(self.increment, range(3)))
        print(f"replica and client {n}: {Path(program).name}, cluster version {cluster_version()}")

    def increment(self, client: int) -> None:
        """Make a call, and record its result."""
        self.results[client].append(run(self.clients[client], "call", "increment"))


def main(cluster: Cluster) -> None:
    """Go forward and back, then forward with all replicas."""
    for replica in [cluster.start(n, OLD) for n in range(3)]:
        assert "connected." in replica.stdout.readline()
    holders = [
        cluster.spawn(each, "lock", *BOOT, Path(each).name, "--", "cat") for each in (OLD, NEW)
    ]

    # One old replica always remains.
    for n, program in [
        (0, NEW),
        (1, NEW),
        (0, OLD),
        (2, NEW),
        (1, OLD),
        (2, OLD),
        (0, NEW),
        (1, NEW),
    ]:
        cluster.exchange(n, program)
        assert cluster_version() == 2
    assert "received the new message" in cluster.log.read_text()
    assert "applied the new entry" not in cluster.log.read_text()
    assert not any(result.isdigit() for results in cluster.results for result in results)

    cluster.exchange(2, NEW)
    while cluster_version() == 2 or "applied the new entry" not in cluster.log.read_text():
        time.sleep(0.1)

    # The old release now refuses the data folder, and leaves it intact.
    assert cluster.start(0, OLD).wait(30) != 0
    assert "the cluster uses protocol version 3" in cluster.log.read_text()
    cluster.exchange(0, NEW)

    # Each call took effect once, and the result changed at one point of the log.
    results = [result for results in cluster.results for result in results]
    results.append(run(OLD, "call", "increment"))
    values = sorted(int(result) for result in results if result.isdigit())
    assert values == list(range(values[0], len(results) + 1))
    for holder in holders:
        holder.communicate()
        assert holder.returncode == 0, "a client has lost its lock"
    print(f"{len(results)} calls, none failed; the result changed at call {values[0]}")


if __name__ == "__main__":
    with Cluster() as running:
        main(running)
