"""Processor time of read-only calls at the leader, at followers and at learners.

Three durable voters use TLS, and a second cluster also has learners. 64 clients of `concoord bench`
call one hosted object, and nobody writes. `lookup` returns a number; `report` loops over 10,000.

Replicas that share a few cores can't show how reads scale, so look at the processor time of each
role, with its workers. All reads pass through the leader, so its time is divided by all of them.
The time of followers and of learners is divided by the reads that they ran, by their metrics.
A figure is the median of alternating rounds.
"""

import functools
import json
import os
import re
import sys
from argparse import Namespace
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from runner import builds, servers
from runner.builds import PYTHON
from runner.rounds import Figures, alternate, medians
from runner.servers import FOLDER
from runner.tables import Rows
from support.cluster import DURABLE, Cluster, request
from support.processes import cpu_seconds

CLASS = "readable.Prices"
METHODS = "lookup", "report"
VOTERS = 3
AT_FOLLOWERS = "?reads=followers"
COLUMNS = "reads/s", "leader µs", "follower µs", "learner µs", "% run by leader", "% run by learner"


class System(NamedTuple):
    """A cluster, and what its clients append to its addresses."""

    name: str
    cluster: Cluster
    suffix: str = ""


def options(add: Callable) -> None:
    add("--python", **PYTHON)
    add("--folder", **FOLDER)
    add("--learners", type=int, default=2)
    add("--rounds", type=int, default=3)
    add("--seconds", type=float, default=2, help="how long each load runs")


def run(options: Namespace) -> Rows:
    build = builds.package(options.program, options.python)
    os.environ["CONCOORD_FORCE_TLS"] = "1"
    start = functools.partial(servers.replicas, build, CLASS, DURABLE, disk=options.folder)
    with start(count=VOTERS) as plain, start(count=VOTERS) as larger:
        larger.start(CLASS, options.learners, "--learner")
        systems = [
            System("the leader", plain),
            System("2 followers", plain, AT_FOLLOWERS),
            System(f"2 followers and {options.learners} learners", larger, AT_FOLLOWERS),
        ]
        measuring = functools.partial(measure, options.seconds)
        results = alternate(measuring, systems, METHODS, options.rounds, warm_ups=1)
    for method, of_systems in results.items():
        for name, rounds in of_systems.items():
            figures = medians(rounds)
            yield {"method": method, "runs at": name} | {it: figures.get(it, "-") for it in COLUMNS}


def measure(seconds: float, system: System, method: str) -> Figures:
    """Run one load."""
    cluster = system.cluster
    load = "-o", CLASS, "--read", f"--method={method}", f"--seconds={seconds}"
    term, before = servers.highest(cluster, "term"), totals(cluster, method)
    printed = cluster.output("bench", "--json", *load, "-b", cluster.bootstrap + system.suffix)
    result, used = json.loads(printed), totals(cluster, method) - before
    if servers.highest(cluster, "term") != term:
        sys.exit("the leader has changed during a round")
    runs = {role: used[role, "runs"] for role in ("leader", "follower", "learner")}
    reads = sum(runs.values())
    figures = {"reads/s": result["calls_per_second"]}
    for role, count in runs.items():
        figures[f"% run by {role}"] = round(100 * count / reads)
        if divisor := reads if role == "leader" else count:
            figures[f"{role} µs"] = used[role, "seconds"] / divisor * 1e6
    return figures


def totals(cluster: Cluster, method: str) -> Counter[tuple[str, str]]:
    """Return the processor `seconds` of each role so far, and its `runs` of a method."""
    found: Counter[tuple[str, str]] = Counter()
    for n, address in enumerate(cluster.addresses):
        text = request(address, "GET", "/metrics")
        is_leader = "\nconcoord_leader 1\n" in text
        role = "leader" if is_leader else "follower" if n < VOTERS else "learner"
        runs = re.findall(rf'concoord_method_runs_total\S*method="{method}"\S* (\d+)', text)
        found[role, "runs"] += sum(map(int, runs))
        found[role, "seconds"] += cpu_seconds([cluster.replicas[n].pid])
    return found
