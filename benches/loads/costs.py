"""Processor time of typical hosted calls, as a share of that of another revision.

Each load runs on one durable replica of each revision, with 64 clients unless its name says
otherwise. The time is the processor time of the replica and its worker, including checkpoints and
commits. A share is this checkout's time divided by the other revision's time. The two take turns
after a warm-up, and the median of the rounds is reported.

The loads `transfers`, `tpcc` and `jobs` come from the benchmarks with those names. In the load
`pages`, each call finds 20 of 20,000 orders in an index, and calls a read-only method of each. In
`summaries` and `comments`, one client reads the two pages of `benches/run pages --parts joins`.
"""

import contextlib
import json
import time
from argparse import Namespace
from collections.abc import Callable
from typing import NamedTuple, Self

from loads import jobs, pages, tpcc, transfers
from runner import builds, servers
from runner.builds import PYTHON, Build, path
from runner.rounds import Figures, alternate, shares
from runner.servers import FOLDER
from runner.tables import Rows
from support.cluster import DURABLE, Cluster
from support.processes import children_of, cpu_seconds

CLIENTS = 64
CUSTOMERS = 1000


class Prepared(NamedTuple):
    """A running replica that has its initial data, and the function that puts a load on it."""

    name: str
    pids: list[int]
    drive: Callable[[], int]
    """Runs one round of the load, and returns how many operations it has completed."""

    def of_workers(self) -> Self:
        """Return the same load, which counts only the time of the replica's workers."""
        return self._replace(pids=[it for pid in self.pids for it in children_of(pid)])

    def measure(self, _load: str) -> Figures:
        """Run one round, and return the replica's processor time per operation."""
        before = cpu_seconds(self.pids)
        count = self.drive()
        return {"µs": (cpu_seconds(self.pids) - before) / count * 1e6}


class Setup(NamedTuple):
    """Starts the replica of one revision for a load. Each method prepares one kind of load."""

    stack: contextlib.ExitStack
    build: Build
    options: Namespace

    def transfers(self, accounts: int, *words: str) -> Prepared:
        """Open this many accounts, and prepare random transfers between them."""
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
        """Load two warehouses, and prepare the transactions of TPC-C."""
        cluster = self._cluster(tpcc.CLASS, "--cache=1GiB")
        system = tpcc.ConCoord(Namespace(warehouses=2, shrink=self.options.shrink), cluster)
        self.stack.callback(system.close)
        system.load()

        def drive() -> int:
            before = system.tally.count
            system.drive(CLIENTS, time.monotonic() + self.options.seconds)
            return system.tally.count - before

        # Run one round now, so that the client connects while the environment still has the key of
        # this cluster. The cluster of the other revision has another key.
        drive()
        return self._prepared(cluster, drive)

    def pages(self) -> Prepared:
        """Create the customers' orders, and prepare reads of one page of orders each."""
        cluster, count = self._cluster("paged.Customer"), CUSTOMERS // self.options.shrink
        for start in range(0, count, 100):
            cluster.ask("call", "--json", "create_all", [start, min(start + 100, count)])
        return self._bench(cluster, "paged.Customer", "--method=page", f"--names={count}")

    def joins(self, page: str) -> Prepared:
        """Create the blog, and prepare reads of a page. `page` is a method of `JoinedObjects`."""
        import concoord

        cluster = self._cluster("joined.Loader")
        db = self.stack.enter_context(concoord.Session(cluster.bootstrap, timeout=60))
        blog = pages.JoinedObjects(db, servers.pids(cluster), 20_000 // self.options.shrink)
        read = getattr(blog, page)

        def drive() -> int:
            end = time.monotonic() + self.options.seconds
            count = 0
            while time.monotonic() < end:
                variant = count % pages.VARIANTS
                read(variant, f"author{variant}")
                count += 1
            return count

        return self._prepared(cluster, drive)

    def jobs(self) -> Prepared:
        """Start two job workers, and prepare a round that runs a fixed number of jobs."""
        sizes = Namespace(folder=self.options.folder, workers=2, concurrency=CLIENTS // 2)
        system = self.stack.enter_context(jobs.running_concoord(self.build, sizes, 1))
        count = 500 * self.options.seconds // self.options.shrink

        def drive() -> int:
            system.command(f"run {count}")
            return count

        return Prepared(self.build.name, system.servers, drive)

    def counter(self, cls: str, clients: int = CLIENTS) -> Prepared:
        """Prepare a load in which all clients increment one counter of this class."""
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
    "summaries": lambda it: it.joins("summaries"),
    "comments": lambda it: it.joins("comments"),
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
    add("--workers-only", action="store_true", help="leave out the time of the replica itself")
    add("--rounds", type=int, default=5)
    add("--seconds", type=int, default=3, help="about how long each load runs")


def run(options: Namespace) -> Rows:
    now = builds.importable_package(options)._replace(name="now")
    before = builds.revision("before", options.revision, options.base_concoord)
    for load in options.loads:
        with contextlib.ExitStack() as stack:
            both = [LOADS[load](Setup(stack, it, options)) for it in (before, now)]
            if options.workers_only:
                both = [it.of_workers() for it in both]
            results = alternate(Prepared.measure, both, [load], options.rounds, warm_ups=1)
        yield {"load": load, **shares(*results[load].values())}
