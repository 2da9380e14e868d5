"""Starts the compared servers, and puts them under a load."""

from __future__ import annotations

import contextlib
import json
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from processes import REPLICAS, ROOT, TICKS, Host, cpu_seconds, run, running_replicas

from compare_parts.network import ADDRESSES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from revisions import Variant

CLIENT = Path(__file__).with_name("client.py")
LOCAL = (Host(),) * REPLICAS
START_SECONDS = 60

IDLE_SECONDS = 0.1
"""A system is idle once it has taken at most one tick of processor time in such a period."""

IDLE_PERIODS_MAX = 50

Figures = dict[str, float]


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
    address: str
    folder: str
    processes: list[subprocess.Popen[str]]
    command: Callable[[Load, str], list[str | Path]]
    """Returns the load generator for so many seconds."""

    def measure(self, load: Load, seconds: float) -> Figures:
        """Run a load. Processor time counts from its first call until the system is idle."""
        command, pipe = self.command(load, f"{seconds:f}"), subprocess.PIPE
        with subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True, cwd=self.folder) as it:
            try:
                for line in it.stderr or ():
                    if " call for " in line:
                        break
                    print(line, end="", file=sys.stderr)
                else:
                    raise RuntimeError(f"{self.name}: {load} has not begun")
                before = self._cpu_seconds()
                output, errors = it.communicate(timeout=seconds + 120)
            finally:
                it.kill()
        if it.returncode:
            raise RuntimeError(f"{self.name}: {load} failed: {errors}")
        used, result = self._cpu_seconds_when_idle() - before, json.loads(output)
        if result.get("unknown") or not result["calls"]:
            raise RuntimeError(f"{self.name}: calls of {load} got no reply: {result}")
        kept = ("calls", "calls_per_second", "p50_us", "p99_us")
        figures = {name: result[name] for name in kept if name in result}
        return {**figures, "cpu_us": used / result["calls"] * 1e6}

    def _cpu_seconds(self) -> float:
        return cpu_seconds(it.pid for it in self.processes)

    def _cpu_seconds_when_idle(self) -> float:
        """Wait for the work that follows a load, such as a checkpoint."""
        used = self._cpu_seconds()
        for _ in range(IDLE_PERIODS_MAX):
            time.sleep(IDLE_SECONDS)
            before, used = used, self._cpu_seconds()
            if round((used - before) * TICKS) <= 1:
                return before
        print(f"{self.name} is still busy after its load", file=sys.stderr)
        return used


@dataclass
class Programs:
    """All that is compared. Each method runs a system for the time of a `with` block."""

    variants: list[Variant]
    """The builds of ConCoord. The first one is that of this checkout."""
    etcd: Path
    redis: Path
    generator: Path
    disk: Path
    """The folder for the data of all systems."""

    @contextlib.contextmanager
    def running_concoord(
        self, variant: Variant, class_name: str, *, durable: bool, hosts: Sequence[Host] = LOCAL
    ) -> Iterator[Server]:
        """Run three replicas: in memory with Unix sockets, or durable with TLS."""
        name, program, python, options = variant
        tls = ("env", "CONCOORD_FORCE_TLS=1") if durable else ("env", "-u", "CONCOORD_FORCE_TLS")
        hosts = [Host(host.address, host.prefix + tls) for host in hosts]

        def command(load: Load, seconds: str) -> list[str | Path]:
            clients = str(load.clients)
            if load.python:
                return [*tls, python, CLIENT, load.python, clients, seconds, class_name, address]
            words = ["-o", class_name, "-b", address, "--clients", clients, "--seconds", seconds]
            return [*tls, program, "bench", "--json", *words, *load.words]

        with self._folder() as folder:
            shutil.copy(ROOT / "scripts/hosted.py", folder)
            with running_replicas(
                program, python, class_name, folder, *options, durable=durable, hosts=hosts
            ) as (address, replicas):
                yield Server(name, address, folder, replicas, command)

    @contextlib.contextmanager
    def running_redis(self) -> Iterator[Server]:
        """Run one server in memory, with a Unix socket."""

        def command(load: Load, seconds: str) -> list[str | Path]:
            start = [sys.executable, CLIENT, load.python] if load.python else generator
            return [*start, str(load.clients), seconds, "redis", path]

        # Not in `disk`, since the path of a socket must be short.
        with tempfile.TemporaryDirectory() as folder:
            path, generator = f"{folder}/socket", [self.generator, "load"]
            words = [self.redis, "--port", "0", "--unixsocket", path, "--save", ""]
            with _running(Server("Redis", path, folder, [], command), [words]) as server:
                yield server

    @contextlib.contextmanager
    def running_etcd(self, *, tls: bool, hosts: Sequence[Host] = LOCAL) -> Iterator[Server]:
        """Run three members with the default settings. TLS applies to clients and to peers."""
        scheme, ports = "https" if tls else "http", iter(_free_ports(2 * len(hosts)))
        clients, peers = ([f"{scheme}://{it.address}:{next(ports)}" for it in hosts] for _ in "cp")
        cluster = ",".join(f"n{number}={url}" for number, url in enumerate(peers))
        address = ",".join(clients)
        secure = ["--cert-file=cert.pem", "--key-file=key.pem", "--peer-auto-tls"] if tls else []
        members = [
            [
                *(*host.prefix, self.etcd, f"--name=n{number}", f"--initial-cluster={cluster}"),
                *(f"--listen-client-urls={client}", f"--advertise-client-urls={client}"),
                *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
                *("--log-level=error", *secure),
            ]
            for number, (host, client, peer) in enumerate(zip(hosts, clients, peers, strict=True))
        ]

        def command(load: Load, seconds: str) -> list[str | Path]:
            trusted = ["cert.pem"] if tls else []
            return [self.generator, "load", str(load.clients), seconds, "etcd", address, *trusted]

        with self._folder() as folder:
            if tls:
                _write_certificate(folder)
            name = "etcd" if tls else "etcd without TLS"
            with _running(Server(name, address, folder, [], command), members) as server:
                yield server

    def _folder(self) -> tempfile.TemporaryDirectory[str]:
        return tempfile.TemporaryDirectory(prefix="data-", dir=self.disk)


@contextlib.contextmanager
def _running(server: Server, commands: list[list[str | Path]]) -> Iterator[Server]:
    """Start the processes of a server, and wait until it answers."""
    log = Path(server.folder, "log")
    with contextlib.ExitStack() as stack:
        file = stack.enter_context(log.open("a"))
        for command in commands:
            process = subprocess.Popen(
                command, stdout=file, stderr=file, text=True, cwd=server.folder
            )
            stack.callback(stack.enter_context(process).kill)
            server.processes.append(process)
        deadline, probe = time.monotonic() + START_SECONDS, server.command(Load(1), "0")
        while subprocess.run(
            probe, stdout=file, stderr=file, cwd=server.folder, timeout=START_SECONDS, check=False
        ).returncode:
            if time.monotonic() > deadline or any(it.poll() is not None for it in server.processes):
                raise RuntimeError(f"{server.name} does not answer:\n{log.read_text()[-3000:]}")
            time.sleep(0.1)
        yield server


def _free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        held = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [each.getsockname()[1] for each in held]


def _write_certificate(folder: str) -> None:
    names = ",".join(f"IP:{address}" for address in ["127.0.0.1", *ADDRESSES])
    run(
        *("openssl", "req", "-x509", "-nodes", "-subj", "/CN=etcd"),
        *("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"),
        *("-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE"),
        *("-keyout", f"{folder}/key.pem", "-out", f"{folder}/cert.pem"),
    )
