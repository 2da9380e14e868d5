"""Requests per second over HTTP, beside the JSON gateway of etcd 3.5.

Both have three members in memory, and `wrk` sends HTTP without TLS. Behind the gateways, ConCoord
uses Unix sockets and etcd uses TCP. ConCoord checks a token; etcd has no authentication.
Rounds alternate between the systems, not between the loads, so compare only within a row.
"""

import contextlib
import itertools
import re
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from runner import builds, servers
from runner.builds import output, path
from runner.rounds import Figures, alternate, medians
from runner.tables import Rows
from support.cluster import request

MAP = "concoord.object.map.Map"
MEMORY = Path("/dev/shm")  # noqa: S108 - for temporary folders
KEYED = """
local n = 0
request = function() n = n + 1; wrk.headers["Idempotency-Key"] = "k" .. n; return wrk.format() end
"""


class Load(NamedTuple):
    """What `wrk` sends."""

    name: str
    connections: int
    kind: str
    lua: str = ""
    """More of its script, for ConCoord."""


LOADS = (
    Load("write", 1, "write"),
    Load("write", 64, "write"),
    Load("write with a key", 64, "write", KEYED),
    Load("read", 64, "read"),
)
OURS = {"write": 'put ["k","v"]', "read": 'get ["k"]'}
THEIRS = {"write": 'put {"key":"aw==","value":"dg=="}', "read": 'range {"key":"aw=="}'}


class System(NamedTuple):
    """A gateway, with the method and the body of each kind of request."""

    name: str
    url: str
    requests: dict[str, str]


def options(add: Callable) -> None:
    add("--etcd", type=path, help="default: etcd 3.5, which is installed")
    add("--rounds", type=int, default=5)
    add("--seconds", type=int, default=2, help="how long each load runs")


def run(options: Namespace) -> Rows:
    build, wrk, clients = builds.package(options.program), builds.find("wrk"), itertools.count()

    def measure(system: System, load: Load) -> Figures:
        method, body = system.requests[load.kind].split()
        lua = f"wrk.method = 'POST'; wrk.body = '{body}'\n"
        if system is ours:
            # Each client name has its own idempotency keys.
            token = cluster.output("key", "client", f"round{next(clients)}", "--call", "*").strip()
            lua += f"wrk.headers.Authorization = 'Bearer {token}'{load.lua}"
        (script := cluster.folder / "lua").write_text(lua)
        words = "-t1", f"-c{load.connections}", f"-d{options.seconds}", "-s", script
        report = output(wrk, *words, f"{system.url}/{method}")
        assert not re.search("Non-2xx|Socket errors", report), report
        return {"rate": float(re.findall(r"Requests/sec: +(\S+)", report)[0])}

    with (
        servers.empty_cluster(options.etcd or builds.etcd(), disk=MEMORY) as etcd,
        servers.replicas(build, MAP, disk=MEMORY) as cluster,
    ):
        urls = servers.start_etcd(etcd, "http")
        leader = etcd.until(lambda: next(filter(leads_etcd, urls), None))
        ours = System("ConCoord", f"http://{cluster.gateway()}/v1/call/Map", OURS)
        theirs = System("etcd", f"{leader}/v3/kv", THEIRS)
        for load in LOADS:
            results = alternate(measure, [ours, theirs], [load], options.rounds)[load]
            rates = {name: medians(rounds)["rate"] for name, rounds in results.items()}
            ratio = rates[ours.name] / rates[theirs.name]
            yield {"load": load.name, "connections": load.connections, **rates, "ratio": ratio}


def leads_etcd(url: str) -> bool:
    """Return whether a member is up, and the leader."""
    with contextlib.suppress(OSError):
        return "etcd_server_is_leader 1" in request(url.removeprefix("http://"), "GET", "/metrics")
    return False
