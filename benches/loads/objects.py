"""Processor time of calls to many hosted objects, optionally beside another revision.

Each revision has durable replicas that also host `Jobs`. The time is that of a replica with its
worker, and includes checkpoints and commits. A figure is the median of alternating rounds.

An account has one integer. An order has a pydantic model, a `Decimal`, a date and five dataclasses.
64 clients call random objects. At the largest size, it also times the recovery from a kill.
"""

import contextlib
import json
import os
import signal
import time
from argparse import Namespace
from collections.abc import Callable
from statistics import median

from runner import builds, servers
from runner.builds import Build, path
from runner.rounds import Figures, Rounds, alternate, medians
from runner.servers import FOLDER
from runner.tables import Rows
from support.cluster import DURABLE, Cluster
from support.processes import children_of, cpu_seconds, memory_of

PAGE = 5000
ADD, MOVE = ("--method=add", "--args=[1]"), ("--method=move", '--args=["{other}", 1]')


def options(add: Callable) -> None:
    add("revision", nargs="?", help="the revision to compare this checkout with")
    add("--base-concoord", type=path, help="the same as --program, for that revision")
    add("--compare-every", help="the interval for comparing copies; the other replicas never do")
    add("--folder", **FOLDER)
    add("--classes", nargs="+", default=("Account", "Order"))
    add("--objects", type=int, nargs="+", default=(100_000, 1_000_000))
    add("--loads", nargs="+", help="only these rows of the table, and no recovery")
    add("--replicas", type=int, default=1)
    add("--rounds", type=int, default=5)
    add("--starts", type=int, default=1, help="how often to start new replicas for these rounds")
    add("--seconds", type=float, default=5, help="how long each load runs")


def builds_of(options: Namespace) -> list[Build]:
    """Return this checkout and, if the options name one, another revision. Both get pydantic."""
    compared = [builds.revision("now", None, options.program)]
    if options.revision:
        compared.append(builds.revision("before", options.revision, options.base_concoord))
    for build in compared:
        builds.install(build.python, "-m", "pip", "install", "--quiet", "pydantic")
    return compared


def _with_comparisons(compared: list[Build], interval: str) -> list[Build]:
    """Return this checkout with comparisons, and the other revision or this checkout without."""
    now = compared[0]._replace(options=("--compare-every", interval))
    before = compared[-1]._replace(name="before", options=("--compare-every", "1000h"))
    return [now, before]


def run(options: Namespace) -> Rows:
    compared = builds_of(options)
    if options.compare_every:
        compared = _with_comparisons(compared, options.compare_every)
    for count in options.objects:
        for name in options.classes:
            results: Rounds = {}
            for start in range(options.starts):
                # Two processes of one build may differ by a tenth, for as long as they run.
                order = compared if start % 2 == 0 else compared[::-1]
                with contextlib.ExitStack() as stack:
                    shops = [Shop(stack, build, f"shop.{name}", count, options) for build in order]
                    for load, rounds in measure(shops, count, options).items():
                        for build, figures in rounds.items():
                            results.setdefault(load, {}).setdefault(build, []).extend(figures)
            for row in summarize(results):
                yield {"class": name, "objects": count, **row}


class Shop:
    """The replicas of one revision, with their objects."""

    def __init__(
        self, stack: contextlib.ExitStack, build: Build, cls: str, count: int, options: Namespace
    ) -> None:
        """Start the replicas, and create the objects."""
        self.name, self._options = build.name, options
        self._classes = "-o", cls, "-o", "concoord.object.jobs.Jobs"
        self.cluster: Cluster = stack.enter_context(
            servers.replicas(build, cls, DURABLE, count=0, disk=options.folder)
        )
        self.cluster.start(cls, options.replicas, *self._classes[2:])
        for start in range(0, count, PAGE):
            self.cluster.ask("call", "--json", "create_all", [start, min(start + PAGE, count)])

    def _bench(self, load: tuple[str, ...]) -> list[str]:
        named = () if "-o" in load else self._classes[:2]
        return ["bench", "--json", f"--seconds={self._options.seconds}", *named, *load]

    def cost(self, load: tuple[str, ...]) -> Figures:
        """Run a load. Return the figures of one replica with its worker."""
        pids = servers.pids(self.cluster)
        used = cpu_seconds(pids)
        result = json.loads(self.cluster.ask(*self._bench(load)))
        used = (cpu_seconds(pids) - used) / len(pids)
        return {"µs/call": used / result["calls"] * 1e6, "MiB": memory_of(pids[0]) / 2**20}

    def recovery(self, load: tuple[str, ...], killed: str) -> Figures:
        """Kill all workers or all replicas under a load. Return the time until the next reply."""
        cluster, numbers = self.cluster, sorted(self.cluster.running)
        bench = cluster.spawn("load", *cluster.program, *self._bench(load), "-b", cluster.bootstrap)
        time.sleep(self._options.seconds / 2)
        start = time.monotonic()
        for n in numbers:
            if killed == "replica":
                cluster.kill(n)
            else:
                os.kill(children_of(cluster.replicas[n].pid)[0], signal.SIGKILL)
        bench.kill()
        bench.wait()
        if killed == "replica":
            cluster.serve(numbers, *self._classes)
        cluster.ask("call", "--json", "add", [1])
        return {"seconds": time.monotonic() - start}


def measure(shops: list[Shop], count: int, options: Namespace) -> Rounds:
    """Measure the cost with each number of objects, and the recovery with the largest one."""
    many = "--clients=64", f"--names={count}"
    loads = {"a call": (*many, *ADD), "an atomic change of two": (*many, *MOVE)}
    if count == min(options.objects):
        loads["one hot object"], loads["one client"] = ("--clients=64", *ADD), ("--clients=1", *ADD)
        loads["a built-in object"] = "--clients=64", "-o", "concoord.object.counter.Counter"
    loads = {name: loads[name] for name in options.loads or loads}
    results = alternate(
        lambda shop, load: shop.cost(loads[load]), shops, loads, options.rounds, rotation=1
    )
    if count == max(options.objects) and not options.loads:
        kills = {f"a killed {it}": it for it in ("worker", "replica")}
        results |= alternate(
            lambda shop, it: shop.recovery((*many, *MOVE), kills[it]), shops, kills, options.rounds
        )
    return results


def summarize(results: Rounds) -> Rows:
    for load, rounds in results.items():
        for unit in rounds["now"][0]:
            figures = {name: medians(it)[unit] for name, it in rounds.items()}
            if "before" in figures:
                # The speed of a shared machine drifts, so only figures of one round are compared.
                pairs = zip(rounds["now"], rounds["before"], strict=True)
                figures["ratio"] = median(now[unit] / before[unit] for now, before in pairs)
            yield {"load": load, "unit": unit, **figures}
