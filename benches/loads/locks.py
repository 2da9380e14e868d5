"""Many clients of one lock, on ConCoord, etcd and ZooKeeper.

Each client acquires the lock and releases it at once. Each system has three servers in memory. etcd
uses its lock service, and ZooKeeper the recipe of its documentation, both over plain TCP. ConCoord
uses Unix sockets, or TLS with `CONCOORD_FORCE_TLS=1`.
"""

import resource
import subprocess
from argparse import Namespace
from collections.abc import Callable

from runner import builds
from runner.builds import TARGET, path


def options(add: Callable) -> None:
    add("--etcd", type=path, help="default: etcd 3.5, which is installed")
    add("--generator", type=path, help="the program of benches/compare, if it is built")
    add("--seconds", help="how long each load runs")


def run(options: Namespace) -> None:
    builds.find("java")
    builds.find("/usr/share/java/zookeeper.jar")
    run_generator("locks", options)


def run_generator(mode: str, options: Namespace, *words: str) -> None:
    """Let the program of `benches/compare` start the servers, measure them, and print its table."""
    command = [options.generator or builds.generator(), mode, TARGET / f"compare-{mode}.json"]
    command += ["--concoord", options.program or builds.command()]
    command += ["--etcd", options.etcd or builds.etcd()]
    command += ["--seconds", options.seconds] if options.seconds else []
    # Each of a thousand clients needs a file descriptor, there and at the replica.
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    subprocess.run([*command, *words], check=True)
