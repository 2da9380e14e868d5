"""Memory, pauses and restarts with up to a million objects.

For each state, it starts durable replicas and fills them. Meanwhile, and during a backup, a join
and an upgrade, one more client calls every 5 ms. A figure is the median of several runs.
Only the first one has an upgrade, which takes longer than all the rest.
Memory is the proportional set size of a replica with its worker and their child processes, on
Linux.
"""

import asyncio
import contextlib
import os
import random
import statistics
import sys
import threading
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from hosted import Account
from runner import builds, servers
from runner.builds import PYTHON, Build
from runner.rounds import Figures, medians, spread
from runner.tables import Rows
from support.cluster import DURABLE, Cluster
from support.processes import MIB, memory_of

CLASS = "hosted.Account"
TASKS = 200
PEAK = "peak memory, MiB"


class State(NamedTuple):
    """What the replicas are filled with."""

    count: int
    with_sets: bool = False
    value_bytes: int = 0
    """If this is not 0, the state is one `Map` with values of this size."""
    replicas: int = 3


STATES = {
    "1k": State(1000),
    "10k": State(10_000),
    "100k": State(100_000),
    "100k-sets": State(100_000, with_sets=True),
    "1m": State(1_000_000),
    "1m-sets": State(1_000_000, with_sets=True),
    "map": State(100_000, value_bytes=10_000),
    "10m": State(10_000_000, replicas=1),
}


def options(add: Callable) -> None:
    add("--python", **PYTHON)
    add("states", nargs="*", metavar="STATE", help=f"of {', '.join(STATES)}")
    add("--runs", type=int, default=3)
    add("--cache", default="32MiB")


def run(options: Namespace) -> Rows:
    if unknown := set(options.states) - set(STATES):
        sys.exit(f"there is no state {unknown.pop()}: choose from {', '.join(STATES)}")
    build, words = builds.importable_package(options), (DURABLE, f"--cache={options.cache}")
    for name in options.states or list(STATES)[1:-1]:
        state, runs = STATES[name], []
        for _ in range(options.runs):
            with servers.replicas(build, CLASS, *words, count=state.replicas) as cluster:
                runs.append(Run(build, cluster, state).measure(with_upgrade=not runs))
        for figure, median in medians(runs).items():
            yield {name: figure, "median": median, "runs": spread(runs, figure)}


class Run:
    """One run with one state."""

    def __init__(self, build: Build, cluster: Cluster, state: State) -> None:
        """Start without figures."""
        self.build, self.cluster, self.state = build, cluster, state
        self.figures: Figures = {PEAK: 0}

    @contextlib.contextmanager
    def measured(self, name: str, *, with_calls: bool = True) -> Iterator[None]:
        """Measure the time of a `with` block, the memory, and the longest call meanwhile."""
        ended = threading.Event()

        def sample() -> None:
            while not ended.wait(0.25):
                self.figures[PEAK] = max(self.figures[PEAK], self._memory_mib())

        sampler = threading.Thread(target=sample)
        if with_calls:
            # In a process of its own, so that it never waits for this one.
            calling = self.build.calling(call_until_told, self.cluster.bootstrap)
            self.cluster.line_of(caller := self.cluster.spawn("caller", *calling))
        sampler.start()
        start = time.monotonic()
        try:
            yield
        finally:
            self.figures[f"{name}, s"] = time.monotonic() - start
            ended.set()
            sampler.join()
            if with_calls:
                self.figures[f"{name}: longest call, s"] = float(caller.communicate("\n")[0])

    def _memory_mib(self) -> float:
        return max(map(memory_of, servers.pids(self.cluster)), default=0) / MIB

    def measure(self, *, with_upgrade: bool) -> Figures:
        """Return the figures."""
        cluster, backup = self.cluster, self.cluster.folder / "backup"
        term = servers.highest(cluster, "term")
        with self.measured("filling"):
            asyncio.run(self._fill())
        self.figures["memory, MiB"] = self._memory_mib()
        with self.measured("backup"):
            cluster.ask("snapshot", "save", str(backup))
        self.figures["backup, MiB"] = backup.stat().st_size / MIB
        backup.unlink()
        if self.state.replicas > 1:
            with self.measured("join"):
                cluster.start(CLASS)
            cluster.ask("members", "remove", cluster.addresses.pop())
            cluster.kill(self.state.replicas)
            if with_upgrade:
                self._upgrade()
        self.figures["new leaders"] = servers.highest(cluster, "term") - term
        with self.measured("restart", with_calls=False):
            cluster.restart("-o", CLASS)
            self._call_once("")
        with self.measured("50 short-lived clients", with_calls=False):
            for number in range(50):
                self._call_once(str(number))
        if not self.state.value_bytes:
            self._measure_latencies()
        return self.figures

    def _upgrade(self) -> None:
        with (self.cluster.folder / "hosted.py").open("a") as source:
            source.write("Account.__concoord_migrate__ = lambda self: None\n")
        with self.measured("upgrade"):
            self.cluster.ask("upgrade", CLASS)

    async def _fill(self) -> None:
        import concoord.aio

        state, names = self.state, iter(range(self.state.count))
        accounts = concoord.aio.proxy_for(Account)

        async def fill(first: Any) -> None:
            for name in map(str, names):
                if state.value_bytes:
                    await first.put(name, os.urandom(state.value_bytes))
                else:
                    await accounts(name=name, session=first).open(name, state.with_sets)

        first = (concoord.aio.Map if state.value_bytes else accounts)(self.cluster.bootstrap)
        await asyncio.gather(*(fill(first) for _ in range(TASKS)))
        await first.close()

    def _call_once(self, name: str) -> None:
        import concoord

        with concoord.connect(self.cluster.bootstrap, name=name) as account:
            account.deposit()

    def _measure_latencies(self) -> None:
        """Call objects that have not been loaded since the restart, and each of them again."""
        import concoord

        session = concoord.Session(self.cluster.bootstrap)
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
    import concoord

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
