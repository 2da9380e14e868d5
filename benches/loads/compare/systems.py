"""Starts the compared servers, and puts them under a load."""

import contextlib
import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from runner import servers
from runner.builds import Build
from runner.rounds import Figures
from runner.servers import LOCAL, Host
from support.cluster import DURABLE, Cluster
from support.processes import TICKS, cpu_seconds

CLIENT = "client.py"

IDLE_SECONDS = 0.1
"""A system is idle once it has taken at most one tick of processor time in such a period."""

IDLE_PERIODS_MAX = 50


class Load(NamedTuple):
    """Clients that each send their next call after the reply."""

    clients: int
    python: str = ""
    """`thread` or `tasks`. Without it, the clients are in Rust, each with its own connection."""
    words: tuple[str, ...] = ()
    """Further options of `concoord bench`."""


@dataclass
class Server:
    """A running system."""

    name: str
    cluster: Cluster
    pids: list[int]
    command: Callable[[Load, str], list[str | Path]]
    """Returns the load generator for so many seconds."""

    def measure(self, load: Load, seconds: float) -> Figures:
        """Run a load. Processor time counts from its first call until the system is idle."""
        it = self.cluster.spawn("load", *self.command(load, f"{seconds:f}"), stderr=subprocess.PIPE)
        for line in it.stderr:
            if " call for " in line:
                break
            print(line, end="", file=sys.stderr)
        else:
            raise RuntimeError(f"{self.name}: {load} has not begun")
        before = cpu_seconds(self.pids)
        printed, errors = it.communicate(timeout=seconds + 120)
        if it.returncode:
            raise RuntimeError(f"{self.name}: {load} failed: {errors}")
        used, result = self._cpu_seconds_when_idle() - before, json.loads(printed)
        if result.get("unknown") or not result["calls"]:
            raise RuntimeError(f"{self.name}: calls of {load} got no reply: {result}")
        kept = ("calls", "calls_per_second", "p50_us", "p99_us")
        figures = {name: result[name] for name in kept if name in result}
        return {**figures, "cpu_us": used / result["calls"] * 1e6}

    def answering(self) -> "Server":
        """Wait until the system answers."""
        self.cluster.until(
            lambda: not self.cluster.run(program=self.command(Load(1), "0")).returncode
        )
        return self

    def _cpu_seconds_when_idle(self) -> float:
        """Wait for the work that follows a load, such as a checkpoint."""
        used = cpu_seconds(self.pids)
        for _ in range(IDLE_PERIODS_MAX):
            time.sleep(IDLE_SECONDS)
            before, used = used, cpu_seconds(self.pids)
            if round((used - before) * TICKS) <= 1:
                return before
        print(f"{self.name} is still busy after its load", file=sys.stderr)
        return used


@dataclass
class Programs:
    """All that is compared. Each method runs a system for the time of a `with` block."""

    variants: list[Build]
    """The builds of ConCoord. The first one is that of this checkout."""
    etcd: Path
    redis: Path
    generator: Path
    disk: Path
    """The folder for the data of all systems."""

    @contextlib.contextmanager
    def running_concoord(
        self, variant: Build, class_name: str, *, durable: bool, hosts: Sequence[Host] = LOCAL
    ) -> Iterator[Server]:
        """Run three replicas: in memory with Unix sockets, or durable with TLS."""
        name, program, python, _ = variant
        tls = ("env", "CONCOORD_FORCE_TLS=1") if durable else ("env", "-u", "CONCOORD_FORCE_TLS")

        def command(load: Load, seconds: str) -> list[str | Path]:
            clients, address = str(load.clients), cluster.bootstrap
            if load.python:
                return [*tls, python, CLIENT, load.python, clients, seconds, class_name, address]
            words = ["-o", class_name, "-b", address, "--clients", clients, "--seconds", seconds]
            return [*tls, program, "bench", "--json", *words, *load.words]

        storage = [DURABLE] if durable else []
        with servers.replicas(variant, class_name, *storage, count=0, disk=self.disk) as cluster:
            for host in hosts:
                cluster.host = host.address
                cluster.start(class_name, program=[*host.prefix, *tls, program])
            yield Server(name, cluster, servers.pids(cluster), command)

    @contextlib.contextmanager
    def running_redis(self) -> Iterator[Server]:
        """Run one server in memory, with a Unix socket."""

        def command(load: Load, seconds: str) -> list[str | Path]:
            start = [sys.executable, CLIENT, load.python] if load.python else generator
            return [*start, str(load.clients), seconds, "redis", address]

        # Not in `disk`, since the path of a socket must be short.
        with servers.empty_cluster(self.redis) as cluster:
            address, generator = cluster.folder / "socket", [self.generator, "load"]
            words = "--port", 0, "--unixsocket", address, "--save", "", "--logfile", "redis.log"
            server = cluster.spawn("redis", self.redis, *words)
            yield Server("Redis", cluster, [server.pid], command).answering()

    @contextlib.contextmanager
    def running_etcd(self, *, tls: bool, hosts: Sequence[Host] = LOCAL) -> Iterator[Server]:
        """Run three members with the default settings. TLS applies to clients and to peers."""

        def command(load: Load, seconds: str) -> list[str | Path]:
            address, trusted = ",".join(members), ["cert.pem"] if tls else []
            return [self.generator, "load", str(load.clients), seconds, "etcd", address, *trusted]

        with servers.empty_cluster(self.etcd, disk=self.disk) as cluster:
            members = servers.start_etcd(cluster, "https" if tls else "http", hosts)
            name = "etcd" if tls else "etcd without TLS"
            yield Server(name, cluster, list(members.values()), command).answering()
