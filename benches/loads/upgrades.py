"""The longest call to the object of `snapshots`, while its class is upgraded."""

import time
from argparse import Namespace

from loads import snapshots
from runner.tables import Rows
from support.cluster import Cluster

options = snapshots.store_options


def run(options: Namespace) -> Rows:
    for size in options.sizes:
        with snapshots.running_store(size, options) as (cluster, store):
            times = snapshots.calls_during(store, upgrade, cluster)
        yield {"state": size, "longest call, s": times[-1] / 1000}


def upgrade(cluster: Cluster) -> None:
    """Install a version with a migration."""
    with (cluster.folder / "hosted.py").open("a") as source:
        source.write("Store.__concoord_migrate__ = lambda self: None\n")
    cluster.output("upgrade", snapshots.CLASS, *snapshots.at_first_replica(cluster))
    # Include the start of the snapshot that follows.
    time.sleep(1)
