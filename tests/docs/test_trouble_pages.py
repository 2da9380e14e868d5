"""Checks the pages on troubleshooting, lost data and limits.

Their examples run, and the messages that they quote are in the source of the product.
"""

from __future__ import annotations

import contextlib
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from support.folders import Project
from support.pages import blocks, run_program
from support.paths import ROOT
from support.waiting import until

from concoord import Session
from concoord.proxy.jobs import Jobs
from concoord.testing import Cluster

pytestmark = pytest.mark.pages

TROUBLESHOOTING = "docs/troubleshooting.md"


def product_source() -> str:
    """Return the source of the product, with each text that spans several lines in one line."""
    files = [*ROOT.glob("crates/*/src/**/*.rs"), *ROOT.glob("python/concoord/**/*.py")]
    source = "\n".join(file.read_text() for file in files)
    return re.sub(r'\\\n\s*|"\n\s*f?"', "", source)


def quoted_messages() -> list[str]:
    """Return the lines of the page's text blocks, and the texts that begin a row of a table."""
    messages = "".join(blocks(TROUBLESHOOTING, "text")).splitlines()
    for cell in re.findall(r"(?m)^\| (`.*?) \|", (ROOT / TROUBLESHOOTING).read_text()):
        messages += re.findall(r"`(.*?)`", cell)
    return messages


def test_quoted_messages_are_in_the_source() -> None:
    source = product_source()
    messages = [re.sub(r"^(\w+Error|LockLost): ", "", it) for it in quoted_messages()]
    # The product joins a message from parts, around its variables and its colons.
    parts = [part.strip(" .,:") for it in messages for part in re.split("…|: ", it)]
    assert len(parts) > 100
    assert [part for part in parts if part not in source] == []


def test_first_commands_of_troubleshooting_run(tmp_path: Path) -> None:
    project = Project(tmp_path)
    (commands,) = blocks(TROUBLESHOOTING, "console")
    with project.running('import concoord, shop; db = concoord.open("./data", shop)') as program:
        assert program.ask('db.get(shop.Cart, "ada").add("tea")') == "1"
        for line in commands.splitlines():
            done = project.command(*shlex.split(line, comments=True)[2:])
            assert done.returncode == 0, (line, done.stderr)


@pytest.mark.long
@pytest.mark.usefixtures("empty_folder")
def test_transfer_between_clusters_arrives_after_an_outage() -> None:
    clusters, accounts, credit = blocks("docs/limits.md", "python")
    Path("accounts.py").write_text(accounts)
    Path("credit.py").write_text(credit)
    classes = ["accounts.Account", "concoord.object.jobs.Jobs"]

    def client(code: str) -> str:
        return run_program(f"from clusters import account; print({code})").strip()

    with contextlib.ExitStack() as stack:
        a, b = (stack.enter_context(Cluster(1, classes, durable=True)) for _ in "ab")
        clusters = clusters.replace("10.0.1.1,10.0.1.2,10.0.1.3", a.address)
        clusters = clusters.replace("10.0.2.1,10.0.2.2,10.0.2.3", b.address)
        assert "10.0." not in clusters
        Path("clusters.py").write_text(clusters)
        b.replicas[0].kill()
        worker = stack.enter_context(subprocess.Popen([sys.executable, "credit.py", "a"]))
        stack.callback(worker.kill)
        client("[account('carol').deposit(100, 'same key') for _ in range(2)]")
        ids = [client(f"account('carol').transfer('bob', {amount})") for amount in (10, 20)]
        jobs = stack.enter_context(Jobs(a.address, name="transfers"))
        until(lambda: "UnreachableError" in str(jobs.show(ids[0])["attempts"]))
        b.replicas[0].restart()
        for job in ids:
            jobs.handle(job).result(60)
        assert client("account('carol').read(), account('bob').read()") == "70 30"
        for cluster, customer in (a, "carol"), (b, "bob"):
            with contextlib.closing(Session(cluster.address)) as session:
                assert [name for name in session.objects("accounts.Account") if name] == [customer]
