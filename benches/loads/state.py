"""Measure how costs grow with the state: `python scripts/bench_state.py [STATE ...]`.

For each state, it starts durable replicas and fills them. Meanwhile, and during a backup, a join
and an upgrade, one more client calls every 5 ms. A figure is the median of several runs.
Only the first one has an upgrade, which takes longer than all the rest.
Memory is the proportional set size of a replica with its worker and their child processes, on
Linux.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from hosted import Account
from processes import memory_of

import concoord
import concoord.aio

if TYPE_CHECKING:
    from collections.abc import Iterator

SOURCE = Path(__file__).with_name("hosted.py").read_text()
CLASS = "hosted.Account"
PROGRAM = (sys.executable, "-m", "concoord")
TASKS = 200
MIB = 1 << 20


class State(NamedTuple):
    """What the replicas are filled with."""

    count: int
    with_sets: bool = False
    value_bytes: int = 0
    """If this is not 0, the state is one `Map` with values of this size."""
    replicas: int = 3


STATES = {
    "10k": State(10_000),
    "100k": State(100_000),
    "100k-sets": State(100_000, with_sets=True),
    "1m": State(1_000_000),
    "1m-sets": State(1_000_000, with_sets=True),
    "map": State(100_000, value_bytes=10_000),
    "10m": State(10_000_000, replicas=1),
}


class Cluster:
    """Durable replicas, as processes."""

    def __init__(self, folder: Path, cache: str) -> None:
        """Write the class to the folder."""
        self.folder, self._cache = folder, cache
        self.processes: list[subprocess.Popen[str]] = []
        self.addresses: list[str] = []
        (folder / "hosted.py").write_text(SOURCE)

    @property
    def address(self) -> str:
        """The addresses of all replicas."""
        return ",".join(self.addresses)

    def _launch(self, number: int, *words: str) -> subprocess.Popen[str]:
        command = [*PROGRAM, "replica", "-o", CLASS, "-a", "127.0.0.1", "--cache", self._cache]
        command += ["--data-dir", str(self.folder / f"data-{number}"), *words]
        environment = {"CONCOORD_LOG": "warn", **os.environ}
        return subprocess.Popen(
            command, stdout=subprocess.PIPE, text=True, cwd=self.folder, env=environment
        )

    def add(self) -> None:
        """Start one more replica, and wait until it serves."""
        join = ["-b", self.address] if self.addresses else []
        self.processes.append(self._launch(len(self.processes), *join))
        self.addresses.append(_served_at(self.processes[-1]))

    def remove_last(self) -> None:
        """Remove the replica that was added last."""
        self.run("members", "remove", self.addresses.pop())
        _end(self.processes.pop())

    def restart(self) -> None:
        """Kill all replicas, start them again, and wait until they serve."""
        self.close()
        ports = [address.rpartition(":")[2] for address in self.addresses]
        self.processes = [self._launch(number, "-p", port) for number, port in enumerate(ports)]
        for process in self.processes:
            _served_at(process)

    def run(self, *words: str) -> str:
        """Run a command, and return its output."""
        command = [*PROGRAM, *words, "-b", self.address]
        done = subprocess.run(command, capture_output=True, text=True, cwd=self.folder, check=False)
        if done.returncode:
            raise RuntimeError(done.stderr)
        return done.stdout

    def term(self) -> int:
        """Return the term, which each election raises."""
        members = json.loads(self.run("status", "--json"))["members"]
        return max(int(member.get("term", 0)) for member in members)

    def memory(self) -> int:
        """Return the bytes of the replica that takes most."""
        return max((memory_of(process.pid) for process in list(self.processes)), default=0)

    def close(self) -> None:
        """Kill all replicas."""
        for process in self.processes:
            _end(process)


def _served_at(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().split()[0].removeprefix("REPLICA-")


def _end(process: subprocess.Popen[str]) -> None:
    process.kill()
    process.communicate()


class Run:
    """One run with one state."""

    def __init__(self, cluster: Cluster, state: State) -> None:
        """Start without figures."""
        self.cluster, self.state = cluster, state
        self.figures: dict[str, float] = {"peak memory, MiB": 0}

    @contextlib.contextmanager
    def measured(self, name: str, *, with_calls: bool = True) -> Iterator[None]:
        """Measure the time of a `with` block, the memory, and the longest call meanwhile."""
        ended = threading.Event()

        def sample() -> None:
            while not ended.wait(0.25):
                self._at_least("peak memory, MiB", self.cluster.memory() / MIB)

        sampler = threading.Thread(target=sample)
        # In a process of its own, so that it never waits for this one.
        command = [sys.executable, __file__, "--call", self.cluster.address]
        pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        caller = subprocess.Popen(command, **pipes) if with_calls else None
        if caller is not None and caller.stdout is not None:
            caller.stdout.readline()
        sampler.start()
        start = time.monotonic()
        try:
            yield
        finally:
            self.figures[f"{name}, s"] = time.monotonic() - start
            ended.set()
            sampler.join()
            if caller is not None:
                self.figures[f"{name}: longest call, s"] = float(caller.communicate("\n")[0])

    def _at_least(self, name: str, figure: float) -> None:
        self.figures[name] = max(self.figures[name], figure)

    def measure(self, *, with_upgrade: bool) -> dict[str, float]:
        """Return the figures."""
        cluster, backup = self.cluster, self.cluster.folder / "backup"
        for _ in range(self.state.replicas):
            cluster.add()
        term = cluster.term()
        with self.measured("filling"):
            asyncio.run(self._fill())
        self.figures["memory, MiB"] = cluster.memory() / MIB
        with self.measured("backup"):
            cluster.run("snapshot", "save", str(backup))
        self.figures["backup, MiB"] = backup.stat().st_size / MIB
        backup.unlink()
        if self.state.replicas > 1:
            with self.measured("join"):
                cluster.add()
            cluster.remove_last()
            if with_upgrade:
                self._upgrade()
        self.figures["new leaders"] = cluster.term() - term
        with self.measured("restart", with_calls=False):
            cluster.restart()
            self._call_once("")
        with self.measured("50 short-lived clients", with_calls=False):
            for number in range(50):
                self._call_once(str(number))
        if not self.state.value_bytes:
            self._measure_latencies()
        return self.figures

    def _upgrade(self) -> None:
        (self.cluster.folder / "hosted.py").write_text(f"{SOURCE}\n# A new version.\n")
        with self.measured("upgrade"):
            self.cluster.run("upgrade", CLASS)

    async def _fill(self) -> None:
        state, names = self.state, iter(range(self.state.count))
        accounts = concoord.aio.proxy_for(Account)

        async def fill(first: Any) -> None:
            for name in map(str, names):
                if state.value_bytes:
                    await first.put(name, os.urandom(state.value_bytes))
                else:
                    await accounts(name=name, session=first).open(name, state.with_sets)

        first = (concoord.aio.Map if state.value_bytes else accounts)(self.cluster.address)
        await asyncio.gather(*(fill(first) for _ in range(TASKS)))
        await first.close()

    def _call_once(self, name: str) -> None:
        with concoord.connect(self.cluster.address, name=name) as account:
            account.deposit()

    def _measure_latencies(self) -> None:
        """Call objects that have not been loaded since the restart, and each of them again."""
        session = concoord.Session(self.cluster.address)
        accounts: Any = concoord.proxy_for(Account)
        times: dict[str, list[float]] = {"evicted": [], "cached": []}
        for name in random.sample(range(self.state.count), 500):
            account = accounts(name=str(name), session=session)
            for measured in times.values():
                start = time.perf_counter()
                account.deposit()
                measured.append(time.perf_counter() - start)
        session.close()
        for kind, measured in times.items():
            self.figures[f"call, {kind} object, ms"] = statistics.median(measured) * 1000


def call_until_told(address: str) -> None:
    """Call an object until a line arrives. Print the time of the longest call."""
    told = threading.Thread(target=sys.stdin.readline)
    longest = 0.0
    with concoord.connect(address, timeout=600) as account:
        account.deposit()
        told.start()
        print(flush=True)
        while told.is_alive():
            start = time.monotonic()
            account.deposit()
            longest = max(longest, time.monotonic() - start)
            time.sleep(0.005)
    print(longest)


def main() -> None:
    """Measure each state, and print a table."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("states", nargs="*", metavar="STATE", help=f"of {', '.join(STATES)}")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--cache", default="32MiB")
    parser.add_argument("--call", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.call:
        call_until_told(options.call)
        return
    states = {name: STATES[name] for name in options.states or list(STATES)[:-1]}
    for name, state in states.items():
        runs: list[dict[str, float]] = []
        for _ in range(options.runs):
            cluster = Cluster(Path(tempfile.mkdtemp(prefix="concoord-state-")), options.cache)
            try:
                runs.append(Run(cluster, state).measure(with_upgrade=not runs))
            finally:
                cluster.close()
                shutil.rmtree(cluster.folder)
        print(name)
        for figure in runs[0]:
            each = [run[figure] for run in runs if figure in run]
            spread = f"   {min(each):.2f} to {max(each):.2f}" if len(each) > 1 else ""
            print(f"  {figure:34}{statistics.median(each):10.2f}{spread}", flush=True)


if __name__ == "__main__":
    main()
