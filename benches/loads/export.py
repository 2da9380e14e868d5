"""Memory of an export of 100,000 and 1,000,000 accounts, while clients transfer.

It fails if an export lacks an account or money, or if the last one takes more than 1.5 times the
memory of the first.
"""

import json
import sys
import time
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path
from typing import Any

from loads.transfers import CLASS, OPENING, ConCoord
from runner import builds, servers
from runner.builds import PYTHON
from runner.tables import Row, Rows
from support.cluster import DURABLE, Cluster
from support.processes import MIB, status_mib

FACTOR_MAX = 1.5

CLIENTS = 8


def options(add: Callable) -> None:
    add("--python", **PYTHON)
    add("--accounts", type=int, nargs="+", default=[100_000, 1_000_000])


def run(options: Namespace) -> Rows:
    build, memory = builds.package(options.program, options.python), []
    for accounts in options.accounts:
        with servers.replicas(build, CLASS, DURABLE, count=0) as cluster:
            row = measure(cluster, accounts)
        memory.append(row["memory, MiB"])
        yield row
    if memory[-1] > FACTOR_MAX * memory[0]:
        sys.exit(f"the last export takes {memory[-1] / memory[0]:.2f} times the memory")


def measure(cluster: Cluster, accounts: int) -> Row:
    """Start a replica, and export it under load."""
    bench, file = ConCoord(cluster, accounts, replicas=1).bench, cluster.folder / "export"
    opened = servers.highest(cluster, "calls")
    load = cluster.spawn("load", *bench, "--seconds=3600", f"--clients={CLIENTS}")
    cluster.until(lambda: servers.highest(cluster, "calls") >= opened + 100)

    start, peak = time.monotonic(), 0.0
    words = "export", "-b", cluster.bootstrap, "-o", file
    export = cluster.spawn("export", *cluster.program, *words)
    # The figure of `wait4` would start at the size of this process. The command has no children.
    while export.poll() is None:
        peak = max(peak, status_mib(export.pid, "VmHWM"))
        time.sleep(0.002)
    seconds = time.monotonic() - start
    if export.returncode or load.poll() is not None:
        sys.exit(f"the export or the transfers have failed:\n{cluster.logs()}")
    load.kill()
    return {
        "accounts": accounts,
        "changed by transfers": check(file, accounts) or sys.exit("no transfers were running"),
        "file, MiB": file.stat().st_size / MIB,
        "seconds": seconds,
        "memory, MiB": peak,
    }


def check(export: Path, accounts: int) -> int:
    """Check the accounts and their total. Return how many of them transfers have changed."""
    count = total = changed = 0
    line: dict[str, Any] = {}
    with export.open() as file:
        for line in map(json.loads, file):
            # The account without a name has opened the others.
            if line.get("class") == CLASS and line["name"]:
                count, total = count + 1, total + line["state"]["balance"]
                changed += line["state"]["balance"] != OPENING
    if (line["type"], count, total) != ("end", accounts, accounts * OPENING):
        sys.exit(f"the export has {count} of {accounts} accounts, with a total of {total}")
    return changed
