"""Durable replicas of a ledger, and a developer who changes its source."""

from __future__ import annotations

import contextlib
import itertools
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import concoord
from support.cluster import Cluster
from support.paths import CONCOORD
from support.waiting import until

if TYPE_CHECKING:
    from pathlib import Path

FIRST = """
import os

import concoord
from concoord.threadingobject.dlock import DLock

class Ledger:
    def __init__(self):
        self.items, self.lock = [], DLock()

    def add(self, item):
        self.items.append(item)
        return len(self.items)

    @concoord.readonly
    def all(self):
        return self.items

    def fee(self):
        return 1 // 0

    def add_later(self, seconds):
        concoord.call_later(seconds, "ring")

    def ring(self):
        self.add("timer")

    def acquire(self, _concoord_command):
        return self.lock.acquire(_concoord_command)

    def release(self, _concoord_command):
        return self.lock.release(_concoord_command)

    def python(self):
        import sys
        return sys.version_info.minor
"""
FIXED = FIRST.replace("1 // 0", "1")


def with_method(signature: str, *lines: str, source: str = FIXED) -> str:
    return f"{source}\n    def {signature}:\n" + "".join(f"        {line}\n" for line in lines)


def with_migration(*lines: str, source: str = FIXED) -> str:
    return with_method("__concoord_migrate__(self)", *lines, source=source)


class Site:
    """Durable replicas, each in its own folder, and the folder of a developer."""

    def __init__(self, folder: Path) -> None:
        self.cluster = Cluster(folder, "--data-dir=data", size=5)
        self.folder, self.log = folder, self.cluster.log
        # The test and the replicas share the user's key.
        self.cluster.environment.clear()

    def address(self, *numbers: int) -> str:
        return ",".join(self.cluster.addresses[n] for n in numbers or sorted(self.cluster.running))

    def write(self, where: object, source: str, name: str = "ledger.py") -> None:
        file = self.folder / str(where) / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(source)

    def place(self, where: object) -> Path:
        (folder := self.folder / str(where)).mkdir(exist_ok=True)
        return folder

    def command(self, where: object, *words: str):
        folder = self.place(where)
        return self.cluster.spawn(where, *CONCOORD, *words, folder=folder, stderr=subprocess.PIPE)

    def launch(self, number: int, *options: str, words=("replica",)):
        return self.cluster.launch(number, *words, *options, folder=self.place(number))

    def start(self, number: int, *options: str, words=("replica",)) -> None:
        assert "connected" in self.cluster.line_of(self.launch(number, *options, words=words))

    def form(self, size: int) -> None:
        """Start a cluster. Only the first replica has the class."""
        self.write(0, FIRST)
        self.start(0, "-o", "ledger.Ledger")
        for number in range(1, size):
            self.start(number, "-b", self.address(0))

    def kill(self, *numbers: int) -> None:
        for number in numbers or list(self.cluster.running):
            self.cluster.kill(number)

    def begin_upgrade(self, source: str, *options: str):
        self.write("dev", source)
        return self.command("dev", "upgrade", "ledger.Ledger", "-b", self.address(), *options)

    def upgrade(self, source: str, *options: str, code: int = 0) -> str:
        process = self.begin_upgrade(source, *options)
        output = "".join(process.communicate(timeout=60))
        assert process.returncode == code, output
        return output

    def has_equal_digests(self) -> bool:
        digests = [member.get("digest") for member in self.cluster.status()["members"]]
        return len(digests) == len(self.cluster.running) and len(set(digests)) == 1 and all(digests)

    @contextlib.contextmanager
    def under_load(self):
        """Call from four threads. No call may fail, and each must take effect exactly once."""
        stop, items, positions = threading.Event(), itertools.count(), {}

        def add(address: str) -> None:
            with concoord.connect(address) as ledger:
                while not stop.wait(0.03):
                    item = next(items)
                    positions[item] = ledger.add(item)
                    assert len(ledger.all()) >= positions[item]

        with ThreadPoolExecutor() as threads, concoord.connect(self.address()) as ledger:
            callers = [threads.submit(add, self.address()) for _ in range(4)]
            try:
                until(lambda: positions)
                yield ledger
            finally:
                stop.set()
            for caller in callers:
                caller.result()
            assert ledger.all() == sorted(positions, key=positions.get)
        until(self.has_equal_digests)
        assert not any("diverged" in self.log(number) for number in self.cluster.running)
