"""`concoord console` beside running programs."""

from __future__ import annotations

import contextlib
import re
from typing import TYPE_CHECKING

from support.dev import Api
from support.folders import OPEN, Project
from support.paths import CONCOORD

from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator


@contextlib.contextmanager
def console(project: Project, place: str) -> Iterator[tuple[str, str]]:
    """Run the command. Return the address and the token of its link."""
    with project.started(*CONCOORD, "console", "-b", place, "--port=0") as process:
        link = re.search(r"(http://127\.0\.0\.1:\d+)/#token=(\S+)", process.stdout.readline())
        yield link[1], link[2]
        process.terminate()
        assert process.wait() == 0


def test_console_of_a_folder_serves_only_the_holder_of_its_link(project: Project) -> None:
    with project.running(OPEN) as program:
        assert program.ask("cart.add(1)") == "1"
        with console(project, "./data") as (url, token):
            api = Api(url, token)
            assert api.ask("POST", "call/Cart/add?name=ada", [2]) == 2
            assert program.ask("cart.show()") == "[1, 2]"
            for path in "status", "objects", "history", "objects/Cart/state?name=ada":
                assert isinstance(api.ask("GET", path), dict | list), path

            # Even a token that the folder's replica accepts is not that of the link.
            made = project.command("key", "client", "other", "--admin", "*", "-b", "./data")
            assert made.returncode == 0, made.stderr
            for other in "", made.stdout.strip():
                assert Api(url, other).ask("GET", "objects") == "401 invalid-token"
            assert api.ask("GET", "objects", Origin="https://other.example") == "403 cross-site"
            assert api.ask("GET", "objects", Host="other.example") == "421 unknown-host"
        with console(project, "./data") as (url, _):
            assert Api(url, token).ask("GET", "objects") == "401 invalid-token"


def test_console_of_a_cluster_has_the_rights_of_its_user(project: Project) -> None:
    with Cluster(1) as cluster:
        address = cluster.address
        made = project.command("key", "client", "viewer", "--read=*", "-o", "token", "-b", address)
        assert made.returncode == 0, made.stderr
        with console(project, f"{address}?key=token") as (url, token):
            api = Api(url, token)
            assert api.ask("POST", "call/Counter/getvalue", []) == 0
            assert api.ask("POST", "call/Counter/increment", []) == "403 missing-right"
        no_token = project.command("console", "-b", f"{address}?key=missing")
        assert (no_token.returncode, no_token.stdout) == (8, "")
