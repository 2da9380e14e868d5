"""How long clients wait when the leader is killed or falls silent, beside etcd 3.5.

Each round starts three durable servers with their default timeouts. Three clients each write every
5 ms. The gap of a round is the longest time between two replies to the same client.

A killed process gets SIGKILL, so its host closes its connections and refuses new ones. For a silent
host, the leader gets SIGSTOP: its connections stay open, and only timeouts reveal the failure.
Unlike a host without power, its kernel still acknowledges packets and accepts connections.

Replicas on one host would learn of a death from the kernel. Here they use TLS over TCP and
`--peer-death none`, so they know only what replicas on different hosts know.

ConCoord's clients are Python proxies with default options. etcd's clients put a key through its
JSON gateway, and try the next member after an error or 100 ms. That short timeout favors etcd,
which loses the requests that it has forwarded to a dead leader.
"""

import contextlib
import functools
import http.client
import itertools
import json
import os
import random
import signal
import time
from argparse import Namespace
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

from loads.revisions import COUNTER
from runner import builds, servers
from runner.builds import PYTHON, Build, path
from runner.rounds import Figures, alternate, medians, spread
from runner.servers import FOLDER
from runner.tables import Rows
from support.cluster import DURABLE, NEVER_ALONE, request

FAULTS = {"a killed process": signal.SIGKILL, "a silent host": signal.SIGSTOP}
CLIENTS = 3
PAUSE_SECONDS = 0.005
ETCD_TIMEOUT = 0.1
PATIENCE_SECONDS = 30
REPLIES_AFTER = 100
"""A client ends after so many replies since the fault."""

GAP = "gap, ms"


class Running(NamedTuple):
    """A cluster with its clients."""

    leader: Callable[[], int]
    """Returns the process id of the leader."""
    writers: list[Callable[[], object]]
    """Each returns once a write is acknowledged."""


class System(NamedTuple):
    """A way to start a new cluster."""

    name: str
    start: Callable[[], contextlib.AbstractContextManager[Running]]


def options(add: Callable) -> None:
    add("--python", **PYTHON)
    add("--folder", **FOLDER)
    add("--etcd", type=path, help="default: etcd 3.5, which is installed")
    add("--rounds", type=int, default=5)


def run(options: Namespace) -> Rows:
    build, etcd = builds.importable_package(options), options.etcd or builds.etcd()
    os.environ["CONCOORD_FORCE_TLS"] = "1"
    systems = [
        System("ConCoord", lambda: running_concoord(build, options.folder)),
        System("etcd", lambda: running_etcd(etcd, options.folder)),
    ]
    for fault, results in alternate(measure, systems, FAULTS, options.rounds).items():
        for name, rounds in results.items():
            yield {"fault": fault, "system": name, **medians(rounds), "range": spread(rounds, GAP)}


def measure(system: System, fault: str) -> Figures:
    """Let the leader of a new cluster fail."""
    has_failed = False

    def longest_gap(write: Callable[[], object]) -> float:
        replies, since_fault = [time.monotonic()], 0
        while since_fault < REPLIES_AFTER:
            write()
            replies.append(time.monotonic())
            since_fault += has_failed
            time.sleep(PAUSE_SECONDS)
        return max(later - earlier for earlier, later in itertools.pairwise(replies))

    with system.start() as running, ThreadPoolExecutor(CLIENTS) as threads:
        for write in running.writers:
            write()
        gaps = threads.map(longest_gap, running.writers)
        try:
            # The fault comes at any time between two heartbeats.
            time.sleep(random.uniform(1, 1.5))  # noqa: S311 - no secret
            os.kill(running.leader(), FAULTS[fault])
        finally:
            has_failed = True
        return {GAP: max(gaps) * 1000}


@contextlib.contextmanager
def running_concoord(build: Build, disk: Path) -> Iterator[Running]:
    """Run three replicas."""
    from concoord.proxy import Counter

    def leader() -> int:
        (n,) = (n for n in cluster.running if cluster.metrics(n)["concoord_leader"])
        return cluster.replicas[n].pid

    with servers.replicas(build, COUNTER, DURABLE, NEVER_ALONE, disk=disk) as cluster:
        cluster.until(lambda: cluster.metrics(0)["concoord_voters"] == len(cluster.replicas))
        counters = [cluster.enter_context(Counter(cluster.bootstrap)) for _ in range(CLIENTS)]
        yield Running(leader, [it.increment for it in counters])


@contextlib.contextmanager
def running_etcd(program: Path, disk: Path) -> Iterator[Running]:
    """Run three members. Each client begins at another one."""

    def post(url: str, route: str, timeout: float, **body: str) -> dict[str, Any]:
        return json.loads(request(url.removeprefix("http://"), "POST", route, body, timeout))

    def leader() -> int:
        status = {url: post(url, "/v3/maintenance/status", PATIENCE_SECONDS) for url in members}
        (url,) = (url for url, it in status.items() if it["leader"] == it["header"]["member_id"])
        return members[url]

    def put(urls: deque[str]) -> None:
        end = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < end:
            with contextlib.suppress(OSError, http.client.HTTPException):
                if "header" in post(urls[0], "/v3/kv/put", ETCD_TIMEOUT, key="YQ==", value="YQ=="):
                    return
            urls.rotate()
            time.sleep(PAUSE_SECONDS)
        raise TimeoutError(f"etcd does not answer\n{cluster.logs()}")

    with servers.empty_cluster(program, disk=disk) as cluster:
        members = servers.start_etcd(cluster, "http")
        for url in (urls := list(members)):
            put(deque([url]))
        orders = [deque(urls[n:] + urls[:n]) for n in range(CLIENTS)]
        yield Running(leader, [functools.partial(put, it) for it in orders])
