"""Runs ConCoord and the compared systems, each for the time of a `with` block."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from support.cluster import Cluster
from support.paths import ROOT

from runner.builds import Build, find, output, path

FOLDER = {"type": path, "default": "/var/tmp", "help": "on the disk for all data"}  # noqa: S108 - for temporary folders
"""The option `--folder`."""


class Host(NamedTuple):
    """Where a server runs."""

    address: str = "127.0.0.1"
    prefix: tuple[str, ...] = ()
    """The words before a command that run it there, in the same process."""


LOCAL = (Host(),) * 3


@contextlib.contextmanager
def empty_cluster(program: Path, *options: str, disk: Path | None = None) -> Iterator[Cluster]:
    """Yield a cluster without processes. Its temporary folder has `benches/programs`."""
    with tempfile.TemporaryDirectory(prefix="bench-", dir=disk) as folder:
        for file in ROOT.glob("benches/programs/*.py"):
            shutil.copy(file, folder)
        with Cluster(Path(folder), *options, program=[program]) as cluster:
            yield cluster


@contextlib.contextmanager
def replicas(
    build: Build, class_name: str, *options: str, count: int = 3, disk: Path | None = None
) -> Iterator[Cluster]:
    """Run replicas of a class. Clients in this process get the key of the latest cluster."""
    options += f"--python={build.python}", *build.options
    with empty_cluster(build.program, *options, disk=disk) as cluster:
        os.environ.update(cluster.environment)
        cluster.start(class_name, count)
        yield cluster


def pids(cluster: Cluster) -> list[int]:
    """Return the process ids of the running replicas."""
    return [cluster.replicas[n].pid for n in sorted(cluster.running)]


def highest(cluster: Cluster, key: str) -> int:
    """Return the highest figure that a member reports in the status."""
    return max(int(member.get(key) or 0) for member in cluster.status()["members"])


def start_etcd(cluster: Cluster, scheme: str, hosts: Sequence[Host] = LOCAL) -> dict[str, int]:
    """Start a member on each host, with the default settings. Return their URLs and process ids.

    With `https`, clients and peers use TLS. The certificate is `cert.pem`.
    """
    with contextlib.ExitStack() as stack:

        def free_url(host: Host) -> str:
            held = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            return f"{scheme}://{host.address}:{held.getsockname()[1]}"

        clients, peers = [*map(free_url, hosts)], [*map(free_url, hosts)]
    members = ",".join(f"n{n}={url}" for n, url in enumerate(peers))
    options = [f"--initial-cluster={members}", "--log-level=error"]
    if scheme == "https":
        names = ",".join({f"IP:{host.address}" for host in (*LOCAL, *hosts)})
        output(
            *("openssl", "req", "-x509", "-nodes", "-subj", "/CN=etcd"),
            *("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"),
            *("-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE"),
            *("-keyout", cluster.folder / "key.pem", "-out", cluster.folder / "cert.pem"),
        )
        options += ["--cert-file=cert.pem", "--key-file=key.pem", "--peer-auto-tls"]
    return {
        client: cluster.spawn(
            *(n, *host.prefix, *cluster.program, f"--name=n{n}", *options),
            *(f"--listen-client-urls={client}", f"--advertise-client-urls={client}"),
            *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
        ).pid
        for n, (host, client, peer) in enumerate(zip(hosts, clients, peers, strict=True))
    }


def postgresql_program(name: str) -> Path:
    """Return a program of the newest PostgreSQL."""
    return find("/usr/lib/postgresql/*/bin/pgbench").with_name(name)


@contextlib.contextmanager
def postgresql(disk: Path, *settings: str) -> Iterator[tuple[Cluster, int]]:
    """Run a durable PostgreSQL with a Unix socket in its folder. Also yield its process id."""
    with empty_cluster(postgresql_program("postgres"), disk=disk) as cluster:
        # It refuses to run as root.
        folder, user = cluster.folder, "nobody" if os.geteuid() == 0 else None
        if user:
            shutil.chown(folder, user)
        initdb = postgresql_program("initdb"), "--auth=trust", "--username=bench", "data"
        output(*initdb, cwd=folder, user=user)
        settings += "--fsync=on", "--synchronous_commit=on", "--listen_addresses="
        command = *cluster.program, "-D", "data", "-k", folder, *settings
        server = cluster.spawn("postgresql", *command, user=user)
        cluster.callback(server.wait)
        cluster.callback(server.send_signal, signal.SIGINT)
        probe = postgresql_program("pg_isready"), "-qh", folder, "-Ubench", "-dpostgres"
        cluster.until(lambda: subprocess.call(probe) == 0)
        yield cluster, server.pid
