"""Processor time of typical hosted calls, as a share of that of another revision.

Each load has one durable replica of each revision, and 64 clients unless its name says otherwise.
The time is that of the replica with its worker, and includes checkpoints and commits. A share is
the median of alternating rounds, after a warm-up.

The transfers, the transactions of TPC-C and the jobs are those of the benchmarks with these names.
A page calls a read-only method of 20 orders that an index has found, among 20,000.
"""

import contextlib
import json
import time
from argparse import Namespace
from collections.abc import Callable
from statistics import median
from typing import NamedTuple

from loads import jobs, tpcc, transfers
from runner import builds, servers
from runner.builds import PYTHON, Build, path
from runner.rounds import Figures, alternate, medians
from runner.servers import FOLDER
from runner.tables import Rows, cell
from support.cluster import DURABLE, Cluster
from support.processes import cpu_seconds

CLIENTS = 64
CUSTOMERS = 1000


class Prepared(NamedTuple):
    """A replica that is ready for a load."""

    name: str
    pids: list[int]
    drive: Callable[[], int]
    """Runs one round, and returns the number of its operations."""

    def measure(self, _load: str) -> Figures:
        """Return the processor time of an operation."""
        before = cpu_seconds(self.pids)
        count = self.drive()
        return {"µs": (cpu_seconds(self.pids) - before) / count * 1e6}


class Setup(NamedTuple):
    """Prepares the loads for one revision."""

    stack: contextlib.ExitStack
    build: Build
    options: Namespace

    def transfers(self, accounts: int, *words: str) -> Prepared:
        """Open the accounts."""
        import concoord

        cluster = self._cluster(transfers.CLASS, *words, count=0)
        (cluster.folder / "accounts.py").write_text(transfers.SOURCE)
        cluster.start(transfers.CLASS, 1)
        count = accounts // self.options.shrink
        with concoord.connect(cluster.bootstrap) as bank:
            for start in range(0, count, transfers.PAGE):
                bank.open_all(start, min(start + transfers.PAGE, count), transfers.OPENING)
        load = "--method=transfer", '--args=["{other}", 1]', f"--names={count}"
        return self._bench(cluster, transfers.CLASS, *load)

    def tpcc(self) -> Prepared:
        """Load two warehouses."""
        cluster = self._cluster(tpcc.CLASS, "--cache=1GiB")
        system = tpcc.ConCoord(Namespace(warehouses=2, shrink=self.options.shrink), cluster)
        self.stack.callback(system.close)
        system.load()

        def drive() -> int:
            before = system.tally.count
            system.drive(CLIENTS, time.monotonic() + self.options.seconds)
            return system.tally.count - before

        # Its session connects while the environment has the key of this cluster.
        drive()
        return self._prepared(cluster, drive)

    def pages(self) -> Prepared:
        """Create the orders."""
        cluster, count = self._cluster("paged.Customer"), CUSTOMERS // self.options.shrink
        for start in range(0, count, 100):
            cluster.ask("call", "--json", "create_all", [start, min(start + 100, count)])
        return self._bench(cluster, "paged.Customer", "--method=page", f"--names={count}")

    def jobs(self) -> Prepared:
        """Start two job workers."""
        sizes = Namespace(folder=self.options.folder, workers=2, concurrency=CLIENTS // 2)
        system = self.stack.enter_context(jobs.running_concoord(self.build, sizes, 1))
        count = 500 * self.options.seconds // self.options.shrink

        def drive() -> int:
            system.command(f"run {count}")
            return count

        return Prepared(self.build.name, system.servers, drive)

    def counter(self, cls: str, clients: int = CLIENTS) -> Prepared:
        """Increment one object."""
        return self._bench(self._cluster(cls), cls, clients=clients)

    def _cluster(self, cls: str, *words: str, count: int = 1) -> Cluster:
        folder = self.options.folder
        replicas = servers.replicas(self.build, cls, DURABLE, *words, count=count, disk=folder)
        return self.stack.enter_context(replicas)

    def _prepared(self, cluster: Cluster, drive: Callable[[], int]) -> Prepared:
        return Prepared(self.build.name, servers.pids(cluster), drive)

    def _bench(self, cluster: Cluster, cls: str, *words: str, clients: int = CLIENTS) -> Prepared:
        words += f"--clients={clients}", f"--seconds={self.options.seconds}"
        bench = "bench", "--json", "-o", cls, *words
        return self._prepared(cluster, lambda: json.loads(cluster.ask(*bench))["calls"])


LOADS: dict[str, Callable[[Setup], Prepared]] = {
    "transfers": lambda it: it.transfers(100_000),
    "transfers-1m": lambda it: it.transfers(1_000_000, "--cache=128MiB"),
    "tpcc": Setup.tpcc,
    "pages": Setup.pages,
    "jobs": Setup.jobs,
    "hot-object": lambda it: it.counter("hosted.Counter"),
    "one-client": lambda it: it.counter("hosted.Counter", clients=1),
    "built-in": lambda it: it.counter("concoord.object.counter.Counter"),
}


def options(add: Callable) -> None:
    add("revision", help="the revision to compare this checkout with")
    add("--base-concoord", type=path, help="the same as --program, for that revision")
    add("--python", **PYTHON)
    add("--folder", **FOLDER)
    add("--loads", nargs="+", choices=LOADS, default=LOADS)
    add("--shrink", type=int, default=1, choices=(1, 10, 100), help="divides the numbers of rows")
    add("--rounds", type=int, default=5)
    add("--seconds", type=int, default=3, help="about how long each load runs")


def run(options: Namespace) -> Rows:
    now = builds.importable_package(options)._replace(name="now")
    before = builds.revision("before", options.revision, options.base_concoord)
    for load in options.loads:
        with contextlib.ExitStack() as stack:
            both = [LOADS[load](Setup(stack, it, options)) for it in (before, now)]
            results = alternate(Prepared.measure, both, [load], options.rounds, warm_ups=1)
        old, new = results[load].values()
        # The speed of a shared machine drifts, so only figures of one round are compared.
        shares = [ours["µs"] / theirs["µs"] for ours, theirs in zip(new, old, strict=True)]
        yield {
            "load": load,
            "µs before": medians(old)["µs"],
            "µs now": medians(new)["µs"],
            "share": median(shares),
            "shares of rounds": f"{cell(min(shares))} to {cell(max(shares))}",
        }
