"""Workers of gunicorn share a data folder, while they and the folder's replica are killed.

The last test then turns the folder into a cluster of three replicas.
"""

from __future__ import annotations

import contextlib
import http.client
import itertools
import json
import os
import random
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest
from support.paths import CONCOORD
from support.processes import children_of
from support.servers import reserved_port
from support.waiting import until

if TYPE_CHECKING:
    from collections.abc import Iterator

    from support.folders import Project

WORKERS = 4

WEB = """
import json, os
import concoord, shop

db = concoord.open(os.environ["PLACE"], shop)
cart = concoord.proxy_for(shop.Cart)(session=db, name="ada")

def app(request, start_response):
    item = request["PATH_INFO"][1:]
    body = json.dumps(cart.add(int(item)) if item else cart.show()).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
"""


class Site:
    """A running gunicorn."""

    def __init__(self, process: subprocess.Popen, port: int) -> None:
        self.process = process
        self._port = port

    def get(self, path: str = "") -> object:
        """Return the answer, or `None` if the worker has died or none runs."""
        connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=100)
        with contextlib.closing(connection):
            try:
                connection.request("GET", f"/{path}")
                response = connection.getresponse()
                body = response.read()
            except (ConnectionError, http.client.IncompleteRead):
                assert self.process.poll() is None
                return None
        assert response.status == 200
        return json.loads(body)

    def kill_worker(self, choices: random.Random) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(choices.choice(until(lambda: children_of(self.process.pid))), signal.SIGKILL)


@contextlib.contextmanager
def serving(project: Project, place: str, options: list[str]) -> Iterator[Site]:
    """Run gunicorn. The end of the block kills it with all its workers."""
    with reserved_port() as port:
        command = [sys.executable, "-m", "gunicorn", f"-w{WORKERS}", f"-b127.0.0.1:{port}"]
        with subprocess.Popen(
            [*command, "--timeout=100", *options, "web:app"],
            cwd=project.folder,
            env={**os.environ, "PLACE": place, "HOME": str(project.folder)},
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        ) as process:
            try:
                site = Site(process, port)
                until(lambda: site.get() is not None)
                yield site
            finally:
                os.killpg(process.pid, signal.SIGKILL)


def write_during_kills(project: Project, site: Site, kills: int) -> dict[int, int]:
    """Add items while processes are killed. Return the position that each reply has reported."""
    places: dict[int, int] = {}
    items = itertools.count()
    is_over = threading.Event()

    def write() -> None:
        while not is_over.is_set():
            item = next(items)
            if place := site.get(str(item)):
                places[item] = place

    choices = random.Random(kills)
    with ThreadPoolExecutor(WORKERS) as threads:
        writers = [threads.submit(write) for _ in range(WORKERS)]
        try:
            for number in range(kills):
                if number % 3 != 0:
                    project.kill_replica()
                if number % 3 != 1:
                    site.kill_worker(choices)
                # Wait for a random number of replies. With 0, the next kill comes during the
                # recovery.
                goal = len(places) + choices.choice([0, 5, 20])
                until(lambda goal=goal: len(places) >= goal)
            goal = len(places) + 20
            until(lambda: len(places) >= goal)
        finally:
            is_over.set()
    for writer in writers:
        writer.result()
    return places


def check(site: Site, places: dict[int, int]) -> None:
    items = until(site.get)
    assert len(items) == len(set(items))
    assert {item: items.index(item) + 1 for item in places} == places


@contextlib.contextmanager
def grown(project: Project) -> Iterator[tuple[str, list[subprocess.Popen]]]:
    """Turn the folder into a cluster: serve it with `concoord replica`, and add two replicas."""
    with contextlib.ExitStack() as stack:
        addresses, replicas = [], []
        for folder in "data", "second", "third":
            port = stack.enter_context(reserved_port())
            command = [*CONCOORD, "replica", "--data-dir", folder, "-a127.0.0.1", f"-p{port}"]
            command += ["-b", addresses[0]] if addresses else []
            replica = subprocess.Popen(command, cwd=project.folder, stdout=subprocess.PIPE)
            stack.enter_context(replica)
            stack.callback(replica.kill)
            assert b"connected" in replica.stdout.readline()
            addresses.append(f"127.0.0.1:{port}")
            replicas.append(replica)

        def roles() -> list[str]:
            status = json.loads(project.command("status", "--json", "-b", addresses[0]).stdout)
            return sorted(member["role"] for member in status["members"])

        until(lambda: roles() == ["follower", "follower", "leader"])
        yield ",".join(addresses), replicas


@pytest.mark.parametrize("options", [[], ["--preload"]], ids=["plain", "preload"])
def test_workers_share_a_folder_through_kills(project: Project, options: list[str]) -> None:
    project.write("web.py", WEB)
    with serving(project, "./data", options) as site:
        check(site, write_during_kills(project, site, 3))


@pytest.mark.long
@pytest.mark.timeout(400)
@pytest.mark.parametrize("options", [[], ["--preload"]], ids=["plain", "preload"])
def test_nothing_answered_is_lost_and_the_folder_grows(project: Project, options) -> None:
    project.write("web.py", WEB)
    with serving(project, "./data", options) as site:
        places = write_during_kills(project, site, 30)
    until(lambda: not project.processes())
    with serving(project, "./data", options) as site:
        check(site, places)
    until(lambda: not project.processes())

    with grown(project) as (addresses, replicas), serving(project, addresses, options) as site:
        replicas[0].kill()
        places[-1] = site.get("-1")
        check(site, places)
    assert "cluster with other members" in project.error("import concoord; concoord.open('./data')")
