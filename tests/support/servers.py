"""Real servers for the tests of the recipes. A test is skipped if its server is not installed."""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from support.needs import require
from support.waiting import until

if TYPE_CHECKING:
    from collections.abc import Iterator


@contextlib.contextmanager
def reserved_port() -> Iterator[int]:
    """Reserve a port on 127.0.0.1. The kernel assigns it to no one, but a server can bind it."""
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        yield reservation.getsockname()[1]


def accepts(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def running(command: list, **options) -> Iterator[None]:
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, **options) as server:
        try:
            yield
        finally:
            server.terminate()


@contextlib.contextmanager
def redis() -> Iterator[int]:
    """Run Redis, and yield its port."""
    require("redis-server")
    with (
        reserved_port() as port,
        running(["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]),
    ):
        until(lambda: accepts(port))
        yield port


@contextlib.contextmanager
def postgresql() -> Iterator[dict[str, str]]:
    """Run PostgreSQL with the database `shop`. Yield the variables that lead clients to it."""
    require("/usr/lib/postgresql/*/bin/initdb")
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
    with tempfile.TemporaryDirectory() as folder:
        # PostgreSQL refuses to run as root.
        options = {"cwd": folder, "user": "nobody" if os.geteuid() == 0 else None}
        if options["user"]:
            shutil.chown(folder, options["user"])
        initdb = [programs / "initdb", "--no-sync", "--auth=trust", "--username=test", "data"]
        subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, **options)
        variables = {"PGHOST": folder, "PGUSER": "test"}
        client = {"env": {**os.environ, **variables}}
        server = [programs / "postgres", "-F", "-D", "data", "-k", folder, "-h", ""]
        with running(server, **options):
            until(lambda: subprocess.call([programs / "pg_isready", "-q"], **client) == 0)
            subprocess.run([programs / "createdb", "shop"], check=True, **client)
            yield variables
