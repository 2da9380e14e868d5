"""The duration of calls to one large object, while backups are written.

One client calls it without a pause, first alone and then during `concoord snapshot save`.
"""

import contextlib
import json
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from runner import builds, servers
from runner.builds import PYTHON
from runner.tables import Row, Rows
from support.cluster import Cluster
from support.processes import status_mib

CLASS = "hosted.Store"
SIZES = {"1 KB": 1_000, "10 MB": 10_000_000, "500 MB": 500_000_000}
VALUE_BYTES = 1_000
VALUES_PER_CALL = 20_000
TIMEOUT_SECONDS = 300
PERCENTILES = {"p50 ms": 0.5, "p99 ms": 0.99, "p99.9 ms": 0.999}


def options(add: Callable) -> None:
    store_options(add)
    add("--seconds", type=float, default=5)
    add("--backups", type=int, default=5)
    add("--json", action="store_true")


def run(options: Namespace) -> Rows:
    rows = (row for size in options.sizes for row in measure(size, options))
    if options.json:
        print(json.dumps(list(rows), indent=2))
    else:
        yield from rows


def measure(size: str, options: Namespace) -> Rows:
    """Yield a row without backups, and one with them."""

    def row(what: str, times: list[float], each: object = "-", peak: object = "-") -> Row:
        at = {title: times[int(len(times) * part)] for title, part in PERCENTILES.items()}
        calls = {"CALLS": len(times), **at, "max ms": times[-1]}
        return {"STATE": size, "WHILE": what, **calls, "s EACH": each, "PEAK MiB": peak}

    def back_up() -> None:
        for _ in range(options.backups):
            cluster.output("snapshot", "save", "backup", *at_first_replica(cluster))

    with running_store(size, options) as (cluster, store):
        calls_during(store, time.sleep, 1)
        yield row("alone", calls_during(store, time.sleep, options.seconds))
        start, times, end = time.monotonic(), calls_during(store, back_up), time.monotonic()
        peak = status_mib(cluster.replicas[0].pid, "VmHWM")
        yield row("backups", times, (end - start) / options.backups, peak)


def store_options(add: Callable) -> None:
    """Declare the options of `running_store`."""
    add("--python", **PYTHON)
    add("--replicas", type=int, default=1)
    add("--sizes", nargs="+", choices=SIZES, default=list(SIZES))


@contextlib.contextmanager
def running_store(size: str, options: Namespace) -> Iterator[tuple[Cluster, Any]]:
    """Yield replicas in memory, and the proxy of their filled object."""
    build = builds.importable_package(options)
    import concoord

    with (
        servers.replicas(build, CLASS, count=options.replicas) as cluster,
        concoord.connect(cluster.addresses[0], timeout=TIMEOUT_SECONDS) as store,
    ):
        for left in range(SIZES[size] // VALUE_BYTES, 0, -VALUES_PER_CALL):
            store.grow(min(left, VALUES_PER_CALL), VALUE_BYTES)
        yield cluster, store


def at_first_replica(cluster: Cluster) -> tuple[object, ...]:
    """Return the options of a slow command for the replica that gets the calls."""
    return "-b", cluster.addresses[0], "--timeout", TIMEOUT_SECONDS


def calls_during(store: Any, function: Callable, *arguments: object) -> list[float]:
    """Call the object while a function runs. Return the milliseconds of each call, sorted."""
    times = []
    with ThreadPoolExecutor(1) as thread:
        work = thread.submit(function, *arguments)
        while not work.done():
            start = time.perf_counter()
            store.touch()
            times.append((time.perf_counter() - start) * 1000)
        work.result()
    return sorted(times)
