"""Memory for saving what one call has stored, in five shapes.

One durable replica runs the call, and then makes a backup. Each figure is the growth of the peak
resident memory of one process, in MiB: of the worker when the method returns, of the worker after
the backup, and of the replica.
"""

import json
from argparse import Namespace
from collections.abc import Callable

from runner import builds, servers
from runner.builds import PYTHON
from runner.tables import Row, Rows
from support.cluster import DURABLE, Cluster
from support.processes import MIB, children_of, status_mib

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
    """Make the call and the backup."""
    (replica,) = servers.pids(cluster)
    (worker,) = children_of(replica)
    worker_before = status_mib(worker, "VmHWM")
    replica_before = status_mib(replica, "VmHWM")
    arguments = json.dumps([shape, size])
    call = float(cluster.ask("call", "--class=Heavy", "store", arguments)) - worker_before
    cluster.ask("snapshot", "save", "backup")
    saved = status_mib(worker, "VmHWM") - worker_before
    in_replica = status_mib(replica, "VmHWM") - replica_before
    return {"call": call, "saved": saved, "ratio": saved / call, "replica": in_replica}
