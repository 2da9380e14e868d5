"""Memory for saving what one call has stored, in five shapes.

One durable replica runs a call that stores much data, and makes a backup. Then a second call
changes the object, and another backup follows. All figures are in MiB.

`call` is how much the worker has grown by the end of the first call. `first` and `later` are the
additional peak memory of the replica, the worker and its forks together, during each backup. These
peaks are sampled. They omit cached pages of files, which the system can reclaim.
"""

import json
from argparse import Namespace
from collections.abc import Callable

from runner import builds, servers
from runner.builds import PYTHON
from runner.tables import Row, Rows
from support.cluster import DURABLE, Cluster
from support.processes import MIB, children_of, memory_samples, status_mib

SHAPES = {
    "items": "items of a SortedDict",
    "objects": "many objects",
    "texts": "one object with long texts",
    "hooked": "the same, with a __setstate__",
    "rows": "one object with small dicts",
}


def options(add: Callable) -> None:
    add("--python", **PYTHON)
    add("--mib", type=int, default=200, help="what the call stores")


def run(options: Namespace) -> Rows:
    build = builds.package(options.program, options.python)
    words = DURABLE, "-oheavy.Part", "--apply-timeout=120"
    for shape, title in SHAPES.items():
        with servers.replicas(build, "heavy.Heavy", *words, count=1) as cluster:
            yield {"shape": title, **measure(cluster, shape, options.mib * MIB)}


def measure(cluster: Cluster, shape: str, size: int) -> Row:
    """Store `size` bytes in one shape, make two backups, and return the memory figures."""
    (replica,) = servers.pids(cluster)
    (worker,) = children_of(replica)
    before = status_mib(worker, "VmHWM")
    with memory_samples(replica) as samples:
        arguments = json.dumps([shape, size])
        call = float(cluster.ask("call", "--class=Heavy", "store", arguments)) - before
        cluster.ask("snapshot", "save", "backup")
        first = max(samples) / MIB - call
        samples.clear()
        cluster.ask("call", "--class=Heavy", "touch")
        cluster.ask("snapshot", "save", "backup")
        later = max(samples) / MIB - call
    return {"call": call, "first": first, "later": later, "ratio": max(first, later) / call}
