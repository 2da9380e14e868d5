"""Fails if any of ten loads is slower than on another revision.

Each revision is built in release mode and measured with its own `concoord bench`, so that the
protocol may differ. A round measures each load on one revision and then on the other. A figure is
the median over all rounds. The exit code is 1 if, for any load, calls/s or calls per second of
processor time are less than `--least` times those before.

Single rounds vary by a third. With `CONCOORD_FORCE_TLS=1`, it measures TLS.
"""

import json
import sys
from argparse import Namespace
from collections.abc import Callable

from runner import builds, servers
from runner.builds import TARGET, Build, path
from runner.rounds import Figures, alternate, medians
from runner.tables import Rows
from support.cluster import DURABLE
from support.processes import cpu_seconds

COUNTER = "concoord.object.counter.Counter"
HOSTED = "hosted.Counter"

LOADS = {
    "1 client": (COUNTER, "--clients 1"),
    "64 clients": (COUNTER, "--clients 64"),
    "64 clients, 1 connection": (COUNTER, "--clients 64 --connections 1"),
    "256 clients": (COUNTER, "--clients 256"),
    "64 clients, reads": (COUNTER, "--clients 64 --read"),
    "1 client, durable": (COUNTER, "--clients 1", DURABLE),
    "64 clients, durable": (COUNTER, "--clients 64", DURABLE),
    "1 client, hosted": (HOSTED, "--clients 1"),
    "64 clients, hosted": (HOSTED, "--clients 64"),
    "64 clients, hosted, durable": (HOSTED, "--clients 64", DURABLE),
}
"""The class, the options of `concoord bench`, and those of the replicas."""


def options(add: Callable) -> None:
    add("revision", help="the revision to compare this checkout with")
    add("--base-concoord", type=path, help="the same as --program, for that revision")
    add("--without-history", action="store_true", help="run this checkout with `--history 0`")
    comparison_options(add, least=0.95)


def run(options: Namespace) -> Rows:
    before = builds.revision("before", options.revision, options.base_concoord)
    now = builds.revision("now", None, options.program)
    return compare(before, now.without_history() if options.without_history else now, options)


def comparison_options(add: Callable, least: float) -> None:
    """Declare the options of `compare`."""
    add("--rounds", type=int, default=10)
    add("--seconds", type=float, default=2, help="how long each load runs")
    add("--least", type=float, default=least, help=f"the ratio that passes; default: {least}")


def compare(before: Build, now: Build, options: Namespace) -> Rows:
    """Measure each load on new replicas. Both ratios are better where they are larger."""

    def measure(build: Build, load: str) -> Figures:
        class_name, words, *storage = LOADS[load]
        bench = "bench", "--json", "-o", class_name, "--seconds", options.seconds, *words.split()
        with servers.replicas(build, class_name, *storage, disk=TARGET) as cluster:
            used = cpu_seconds(servers.pids(cluster))
            result = json.loads(cluster.ask(*bench))
            used = cpu_seconds(servers.pids(cluster)) - used
        return {"rate": result["calls_per_second"], "cpu": used / result["calls"] * 1e6}

    TARGET.mkdir(exist_ok=True)
    slower = []
    for load, rounds in alternate(measure, [before, now], LOADS, options.rounds).items():
        old, new = map(medians, rounds.values())
        faster, cheaper = new["rate"] / old["rate"], old["cpu"] / new["cpu"]
        yield {
            "load": load,
            f"calls/s {before.name}": old["rate"],
            f"calls/s {now.name}": new["rate"],
            "times as fast": faster,
            f"processor µs/call {before.name}": old["cpu"],
            f"processor µs/call {now.name}": new["cpu"],
            "times as cheap": cheaper,
        }
        if min(faster, cheaper) < options.least:
            slower.append(load)
    if slower:
        sys.exit(f"below {options.least} times: {'; '.join(slower)}")
