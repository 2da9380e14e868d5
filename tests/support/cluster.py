"""Starts replicas as processes."""

from __future__ import annotations

import itertools
import json
import os
import re
import subprocess
import sys
from typing import TYPE_CHECKING, Any

from support.paths import CLASSES

if TYPE_CHECKING:
    from pathlib import Path

HOSTS = itertools.cycle(range(2, 255))


def _environment(folder: Path | None) -> dict[str, str]:
    environment = {**os.environ, "PYTHONPATH": str(CLASSES)}
    if folder:
        del environment["PYTHONPATH"]
    return environment


class Cluster:
    """Replicas at their own loopback address.

    So no other process can get the port of a killed replica. The survivors would connect to it.
    """

    def __init__(self) -> None:
        high, low = (os.getpid() & 0xFFFF).to_bytes(2, "big")
        self.host = f"127.{high}.{low}.{next(HOSTS)}"
        self.replicas: list[subprocess.Popen[str]] = []
        self.addresses: list[str] = []

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        for replica in self.replicas:
            replica.kill()
            replica.wait()
            replica.stdout.close()

    @property
    def bootstrap(self) -> str:
        return ", ".join(self.addresses)

    def start(self, name: str, count: int = 1, *options: str, folder: Path | None = None) -> None:
        """Start replicas of a class one after the other, and wait until each serves.

        The class is found through PYTHONPATH, or in the folder from which the replicas are started.
        """
        for _ in range(count):
            boot = ["-b", self.bootstrap] if self.addresses else []
            self._start("replica", "-o", name, *boot, *options, folder=folder)

    def restore(self, file: Path, name: str | None, folder: Path, *options: str) -> None:
        """Start the first replica of a cluster with the state in a backup."""
        named = ["-o", name] if name else []
        self._start("snapshot", "restore", str(file), *named, *options, folder=folder)

    def _start(self, *words: str, folder: Path | None) -> None:
        replica = subprocess.Popen(
            [sys.executable, "-m", "concoord", *words, "-a", self.host],
            stdout=subprocess.PIPE,
            text=True,
            env=_environment(folder),
            cwd=folder,
        )
        self.replicas.append(replica)
        line = replica.stdout.readline()
        connected = re.fullmatch(r"REPLICA-(127\.\d+\.\d+\.\d+:\d+) connected\.\n", line)
        assert connected, line
        self.addresses.append(connected[1])

    def run(self, *words: str, folder: Path) -> subprocess.CompletedProcess[str]:
        """Run a command until it ends."""
        return subprocess.run(
            [sys.executable, "-m", "concoord", *words],
            capture_output=True,
            text=True,
            check=False,
            env=_environment(folder),
            cwd=folder,
            timeout=30,
        )

    def kill(self, index: int) -> None:
        """Kill a replica with SIGKILL, as in a crash."""
        self.replicas[index].kill()
        self.replicas[index].wait()

    def status(self, index: int) -> dict[str, Any]:
        """Return the status of the cluster, as one replica reports it."""
        command = [sys.executable, "-m", "concoord", "status", "--json"]
        command += ["-b", self.addresses[index]]
        return json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
