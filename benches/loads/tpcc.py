"""A load derived from TPC-C on three durable replicas, beside PostgreSQL.

Its figures are not comparable with results of TPC-C. Clients don't think or type, they choose a
warehouse for each transaction, and they wait for deliveries. An address is one text.

Clients of ConCoord are tasks of one process, and those of PostgreSQL are processes. A figure is the
median of alternating rounds, and the times are processor time for each transaction. Before that,
both systems must give equal results for equal inputs. The programs are `benches/programs/tpcc_*`.

ConCoord runs plain classes with an index and `SortedDict`, and keeps the lines of an order in one
item. PostgreSQL has no replicas, and gets prepared statements from psycopg at READ COMMITTED,
without stored procedures. At the end, the consistency conditions 1 to 4 must hold in both.
"""

import asyncio
import contextlib
import functools
import importlib.util
import itertools
import multiprocessing
import sys
import time
from argparse import Namespace
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from runner import builds, servers
from runner.builds import PYTHON
from runner.rounds import Figures, alternate, medians, spread
from runner.servers import FOLDER
from runner.tables import Rows
from support.cluster import DURABLE, NEVER_ALONE, Cluster
from support.processes import cpu_seconds
from tpcc_inputs import START, Inputs
from tpcc_rules import DISTRICTS

CLASS = "tpcc_classes.Company"
RATE = "transactions/s"
PAGE = 2000
"""The number of rows that one call loads."""

SETTINGS = (
    "--shared_buffers=1GB",
    "--max_wal_size=8GB",
    # Each statement is planned once, and finds its rows by their keys.
    "--plan_cache_mode=force_generic_plan",
    *(f"--enable_{it}=off" for it in ("seqscan", "bitmapscan", "hashjoin", "mergejoin")),
    "--random_page_cost=1.1",
    "--jit=off",
)


def options(add: Callable) -> None:
    add("--python", **PYTHON)
    add("--folder", **FOLDER)
    add("--warehouses", type=int, default=2)
    add("--shrink", type=int, default=1, choices=(1, 10, 100), help="divides the numbers of rows")
    add("--replicas", type=int, default=3)
    add("--cache", default="1GiB", help="the default equals the buffers of PostgreSQL")
    add("--clients", type=int, nargs="+", default=(2, 4, 8, 16, 64))
    add("--rounds", type=int, default=3)
    add("--seconds", type=float, default=5, help="how long each load runs")
    add("--compared", type=int, default=1000, help="transactions whose results must be equal")
    add("--kills", type=int, default=0, help="at the end, kill the leader so often under load")


def run(options: Namespace) -> Rows:
    build = builds.importable_package(options)
    if not importlib.util.find_spec("psycopg"):
        builds.install(build.python, "-m", "pip", "install", "--quiet", "psycopg[binary]>=3.2")
    words = DURABLE, NEVER_ALONE, f"--cache={options.cache}"
    most = max(options.clients)
    with (
        servers.replicas(build, CLASS, *words, count=options.replicas, disk=options.folder) as ours,
        servers.postgresql(options.folder, *SETTINGS, f"--max_connections={most + 10}") as theirs,
        multiprocessing.get_context("spawn").Pool(most, database, [str(theirs[0].folder)]) as pool,
        contextlib.closing(ConCoord(options, ours)) as hosted,
    ):
        systems = [hosted, PostgreSQL(options, *theirs, pool)]
        for system in systems:
            start = time.monotonic()
            system.load()
            yield {"system": system.name, "loading, s": time.monotonic() - start}
        compare_results(systems, options.compared)
        yield from compare_rates(systems, options)
        for system in systems:
            system.check()
        if options.kills:
            hosted.kill_leaders(options.kills, most, options.seconds)
            hosted.check(f" after {options.kills} kills of the leader")
        ours.compare()


class Audit(NamedTuple):
    """What the checks need of a district."""

    warehouse_paid: int
    paid: int
    next_order: int
    line_count: int
    orders: list[tuple[int, int, int]]
    """The number, the customer and the count of lines of each."""
    undelivered: list[int]


class Tally:
    """What a system has acknowledged."""

    def __init__(self) -> None:
        """Start with nothing."""
        self.count = 0
        self.orders: list[tuple[int, ...]] = []
        self.paid: Counter[tuple[int, int]] = Counter()

    async def run(self, call: Callable, kind: str, w: int, d: int, args: tuple) -> Any:
        """Run a transaction. Return its result, or None after the rollback of a new order."""
        self.count += 1
        try:
            result = await call(kind, w, d, args)
        except LookupError as error:
            if error.args != ("unknown item",):
                raise
            return None
        if kind == "new_order":
            self.orders.append((w, d, result[0], args[0], len(args[1])))
        elif kind == "payment":
            self.paid[w, d] += args[1]
        return result

    async def run_until(self, is_over: Callable[[], bool], call: Callable, inputs: Inputs) -> None:
        """Be one client."""
        while not is_over():
            await self.run(call, *inputs.transaction(int(time.time())))


class System:
    """What both systems share. Each adds `load`, `call`, `drive`, `pids` and `leader`."""

    def __init__(self, name: str, options: Namespace) -> None:
        """Start without transactions."""
        self.name, self.tally, self._seeds = name, Tally(), itertools.count(2)
        self.inputs = functools.partial(Inputs, options.warehouses, options.shrink)

    def clients(self, count: int) -> list[Inputs]:
        """Return the inputs of further clients."""
        return [self.inputs(next(self._seeds)) for _ in range(count)]

    def audits(self, w: int) -> dict[int, Audit]:
        """Read the districts of a warehouse."""
        return {d: Audit(*asyncio.run(self.call("audit", w, d, ()))) for d in DISTRICTS}

    def check(self, when: str = "") -> None:
        """Exit unless the data is consistent, and has just what was acknowledged."""
        loaded = self.inputs().customers
        for w in self.inputs().warehouses:
            audits = self.audits(w)
            for d, it in audits.items():
                new, last = it.undelivered, it.next_order - 1
                entered = sorted(order[2:] for order in self.tally.orders if order[:2] == (w, d))
                checks = {
                    "condition 1": it.warehouse_paid == sum(each.paid for each in audits.values()),
                    "condition 2": last == max(it.orders)[0] == max(new, default=last),
                    "condition 3": not new or len(new) == max(new) - min(new) + 1,
                    "condition 4": it.line_count == sum(count for *_, count in it.orders),
                    "acknowledged orders": it.orders[loaded:] == entered,
                    "acknowledged payments": it.paid == 1000 * loaded + self.tally.paid[w, d],
                }
                if failed := [name for name, holds in checks.items() if not holds]:
                    sys.exit(f"{self.name}: district {w}-{d} fails{when}: {', '.join(failed)}")
        print(f"\n{self.name}: conditions 1 to 4 hold{when}.")
        print(f"It has all {len(self.tally.orders):,} acknowledged orders, and no other new one.")


class ConCoord(System):
    """The replicas, and their clients."""

    def __init__(self, options: Namespace, cluster: Cluster) -> None:
        """Make a proxy for each district."""
        from tpcc_classes import District

        import concoord.aio

        super().__init__("ConCoord", options)
        self._cluster, session = cluster, concoord.Session(cluster.bootstrap)
        self.close, self.pids = session.close, lambda: servers.pids(cluster)
        self.leader = lambda: [cluster.replicas[cluster.leader()].pid]
        self._districts = {
            (w, d): concoord.aio.proxy_for(District)(name=f"{w}-{d}", session=session)
            for w, d in itertools.product(self.inputs().warehouses, DISTRICTS)
        }

    def load(self) -> None:
        """Send the first rows."""
        import concoord

        with concoord.connect(self._cluster.bootstrap) as company:
            for table, key, rows in self.inputs().tables():
                for start in range(0, len(rows), PAGE):
                    company.load(table, key, rows[start : start + PAGE])

    async def call(self, kind: str, w: int, d: int, args: tuple) -> Any:
        """Call a district."""
        return await getattr(self._districts[w, d], kind)(*args)

    def drive(self, clients: int, end: float) -> float:
        """Run clients until a time. Return their processor time."""
        before = time.process_time()
        asyncio.run(self._drive(clients, lambda: time.monotonic() > end))
        return time.process_time() - before

    def kill_leaders(self, kills: int, clients: int, seconds: float) -> None:
        """Under load, kill each leader, and restart it once the others have made progress."""
        cluster = self._cluster

        def kill() -> None:
            for _ in range(kills):
                time.sleep(seconds)
                leader = cluster.until(lambda: cluster.status().get("leader"))
                cluster.kill(n := cluster.addresses.index(leader))
                goal = self.tally.count + 2 * clients
                cluster.until(lambda goal=goal: self.tally.count > goal)
                cluster.serve([n], "-o", CLASS)

        with ThreadPoolExecutor() as threads:
            killing = threads.submit(kill)
            asyncio.run(self._drive(clients, killing.done))
            killing.result()

    async def _drive(self, clients: int, is_over: Callable[[], bool]) -> None:
        running = (self.tally.run_until(is_over, self.call, it) for it in self.clients(clients))
        await asyncio.gather(*running)


class PostgreSQL(System):
    """The server, and a pool of processes with a connection each."""

    def __init__(self, options: Namespace, cluster: Cluster, pid: int, pool: Any) -> None:
        """Load nothing yet."""
        super().__init__("PostgreSQL", options)
        self._folder, self._pool, self.pids = str(cluster.folder), pool, lambda: [pid]
        self.leader = self.pids
        self.call = functools.partial(call_database, self._folder)

    def load(self) -> None:
        """Copy the first rows."""
        database(self._folder).load(self.inputs().tables())

    def drive(self, clients: int, end: float) -> float:
        """Run clients until a time. Return their processor time."""
        client = functools.partial(run_client, self.call, end)
        results = self._pool.map(client, self.clients(clients), chunksize=1)
        for tally, _ in results:
            self.tally.count += tally.count
            self.tally.orders += tally.orders
            self.tally.paid += tally.paid
        return sum(used for _, used in results)


@functools.cache
def database(folder: str) -> Any:
    """Return the connection of this process."""
    from tpcc_sql import Database

    return Database(folder)


async def call_database(folder: str, kind: str, w: int, d: int, args: tuple) -> Any:
    """Run a transaction. It blocks, since its process has only one client."""
    return getattr(database(folder), kind)(w, d, *args)


def run_client(call: Callable, end: float, inputs: Inputs) -> tuple[Tally, float]:
    """Be one client in a process of the pool. Also return the processor time."""
    tally, before = Tally(), time.process_time()
    asyncio.run(tally.run_until(lambda: time.monotonic() > end, call, inputs))
    return tally, time.process_time() - before


def compare_results(systems: list[System], count: int) -> None:
    """Exit unless the same transactions, one after the other, have the same results."""
    inputs, rollbacks = systems[0].inputs(1), 0
    for now in range(START, START + count):
        transaction = inputs.transaction(now)
        ours, theirs = (asyncio.run(it.tally.run(it.call, *transaction)) for it in systems)
        if ours != theirs:
            sys.exit(f"the results of {transaction} differ:\n{ours}\n{theirs}")
        rollbacks += ours is None
    print(f"\n{count:,} transactions have equal results, with {rollbacks} rollbacks.")


def compare_rates(systems: list[System], options: Namespace) -> Rows:
    """Measure each number of clients. The ratio is that of the best rates."""

    def measure(system: System, clients: int) -> Figures:
        leader = system.leader()
        leader_before = cpu_seconds(leader)
        count, before, start = system.tally.count, cpu_seconds(system.pids()), time.monotonic()
        used = {"clients µs": system.drive(clients, start + options.seconds)}
        count, seconds = system.tally.count - count, time.monotonic() - start
        used["servers µs"] = cpu_seconds(system.pids()) - before
        used["leader µs"] = cpu_seconds(leader) - leader_before
        return {RATE: count / seconds, **{name: it / count * 1e6 for name, it in used.items()}}

    results = alternate(measure, systems, options.clients, options.rounds, warm_ups=1, rotation=1)
    for system, clients in itertools.product(systems, results):
        rounds = results[clients][system.name]
        figures = {**medians(rounds), "rates of rounds": spread(rounds, RATE)}
        yield {"system": system.name, "clients": clients, **figures}
    ours, theirs = (max(medians(at[it.name])[RATE] for at in results.values()) for it in systems)
    yield {"best of ConCoord": ours, "best of PostgreSQL": theirs, "ratio": ours / theirs}
