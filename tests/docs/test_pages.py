"""Runs the Python examples of the pages against real replicas."""

from __future__ import annotations

import ast
import contextlib
import re
import shlex
import subprocess
import sys
import textwrap
from typing import TYPE_CHECKING

import pytest
from support.dev import CONCOORD
from support.pages import blocks
from support.paths import ROOT
from support.waiting import until

from concoord import Session
from concoord.proxy.jobs import Jobs
from concoord.testing import COUNTER, Cluster

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.pages

# The replicas in an example, without the options that follow them.
ADDRESSES = re.compile(r'(127\.0\.0\.1|10\.0\.0\.1|concoord):140[^"?]*')


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Enter a folder with the files that the pages tell the reader to save."""
    (tmp_path / "booking.py").write_text(blocks("docs/guide/class.md", "python")[0])
    (tmp_path / "bank.py").write_text(blocks("docs/guide/transactions.md", "python")[0])
    (tmp_path / "people.py").write_text(blocks("docs/guide/models.md", "python")[0])
    (tmp_path / "editing.py").write_text(blocks("docs/guide/leases.md", "python")[0])
    (tmp_path / "wallet.py").write_text(blocks("docs/guide/events.md", "python")[0])
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    return tmp_path


def run(examples: list[str], hosted: str | list[type], file: Path, *options: str) -> str:
    """Run examples as one program, with the address of a new replica. Return its output."""
    assert examples
    with Cluster(1, hosted) as cluster:
        file.write_text(ADDRESSES.sub(cluster.address, "\n".join(examples)))
        return subprocess.check_output([sys.executable, *options, file], text=True)


def test_examples_of_the_crates_readme_print_what_it_shows(folder: Path) -> None:
    run(blocks("crates/README.md", "pycon"), COUNTER, folder / "example.txt", "-m", "doctest")


@pytest.mark.parametrize(
    ("page", "hosted", "chosen"),
    [
        ("docs/guide/class.md", "booking.Booking", slice(1, None)),
        ("docs/guide/data.md", "bank.Account", slice(1)),
        ("docs/guide/events.md", "wallet.Wallet", slice(1, None)),
        ("docs/guide/leases.md", ["editing.Lease", "editing.Page"], slice(1, None)),
        ("docs/guide/lock.md", COUNTER, slice(None)),
        ("docs/guide/models.md", "people.People", slice(1, None)),
        ("docs/guide/test.md", COUNTER, slice(1)),
        ("docs/guide/test.md", COUNTER, slice(2, None)),
        ("docs/guide/transactions.md", "bank.Account", slice(1, None)),
        ("docs/guide/types.md", COUNTER, slice(None)),
        ("docs/reference/get.md", COUNTER, slice(None)),
        ("docs/reference/indexes.md", COUNTER, slice(0, 1)),
        ("docs/reference/objects/data.md", COUNTER, slice(None)),
        ("docs/reference/python.md", COUNTER, slice(None)),
        ("examples/README.md", "concoord.object.bank.Bank", slice(None)),
    ],
)
def test_examples_print_what_their_comments_show(
    folder: Path, page: str, hosted: str, chosen: slice
) -> None:
    examples = blocks(page, "python")[chosen]
    assert_comments_show(examples, run(examples, hosted, folder / "example.py"))


def assert_comments_show(examples: list[str], output: str) -> None:
    lines = output.splitlines()
    for comment in re.findall(r"print\(.*\)  # (.*)", "".join(examples)):
        # An explanation may follow the output.
        assert any(f"{comment},".startswith(f"{line},") for line in lines), (comment, lines)


@pytest.mark.parametrize(
    ("page", "hosted", "output"),
    [
        ("docs/guide/compose.md", COUNTER, "1\n"),
        ("docs/guide/kubernetes.md", COUNTER, "1\n"),
        ("docs/reference/tooz.md", COUNTER, "one at a time\n"),
    ],
)
def test_deployment_examples_run(folder: Path, page: str, hosted: str, output: str) -> None:
    if "tooz" in page:
        pytest.importorskip("tooz")
    for words in ["show"], ["client", "web", "--call", "*", "-o", "web.token"]:
        subprocess.run([*CONCOORD, "key", *words], check=True, stdout=subprocess.DEVNULL)
    assert run(blocks(page, "python"), hosted, folder / "example.py") == output


def test_examples_of_the_folder_guide_run(folder: Path) -> None:
    cart, opening, reopening = blocks("docs/guide/folder.md", "python")
    (folder / "shop.py").write_text(cart)
    for expected in "1\n", "2\n":
        command = [sys.executable, "-B", "-c", opening + reopening]
        assert subprocess.check_output(command, text=True) == expected


def test_examples_of_the_guide_to_exploring_run(folder: Path) -> None:
    page = "docs/guide/explore.md"
    billing, *examples = blocks(page, "python")
    (folder / "billing.py").write_text(billing)
    command = [sys.executable, "-B", "-c", "\n".join(examples)]
    assert_comments_show(examples, subprocess.check_output(command, text=True))
    lines = re.findall(r"^\$ concoord (.*)", "".join(blocks(page, "console")), re.MULTILINE)
    outputs = [subprocess.check_output([*CONCOORD, *shlex.split(it)], text=True) for it in lines]
    found, sums, _, edited = outputs
    assert '"adam"' in found
    assert "3000" in sums
    assert "2027-02-01  2027-02-02" in edited
    assert len((folder / "invoices.csv").read_text().splitlines()) == 4


def test_versions_in_the_upgrade_guide_replace_each_other(folder: Path) -> None:
    first, migrating = blocks("docs/guide/upgrade.md", "python")
    (folder / "hits.py").write_text(first)
    with Cluster(1, "hits.Hits") as cluster:

        def concoord(*words: str) -> str:
            return subprocess.check_output([*CONCOORD, *words, "-b", cluster.address], text=True)

        assert concoord("call", "add", '["home"]') == "2\n"
        for source, total in (first.replace("+= 2", "+= 1"), 3), (migrating, 4):
            (folder / "hits.py").write_text(source)
            concoord("upgrade", "hits.Hits")
            assert concoord("call", "add", '["home"]') == f"{total}\n"


@pytest.mark.long
def test_transfer_between_clusters_arrives_after_an_outage(folder: Path) -> None:
    clusters, accounts, credit = blocks("docs/limits.md", "python")
    (folder / "accounts.py").write_text(accounts)
    (folder / "credit.py").write_text(credit)
    classes = ["accounts.Account", "concoord.object.jobs.Jobs"]

    def client(code: str) -> str:
        command = [sys.executable, "-c", f"from clusters import account; print({code})"]
        return subprocess.check_output(command, text=True).strip()

    with contextlib.ExitStack() as stack:
        a, b = (stack.enter_context(Cluster(1, classes, durable=True)) for _ in "ab")
        clusters = clusters.replace("10.0.1.1,10.0.1.2,10.0.1.3", a.address)
        clusters = clusters.replace("10.0.2.1,10.0.2.2,10.0.2.3", b.address)
        assert "10.0." not in clusters
        (folder / "clusters.py").write_text(clusters)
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


def test_example_uses_the_proxy_that_its_page_generates(folder: Path) -> None:
    page = "docs/reference/proxies.md"
    (command,) = blocks(page, "console")
    subprocess.run([*CONCOORD, *command.split()[2:]], check=True)
    examples = [
        *blocks(page, "python"),
        'print(concoord.open("127.0.0.1:14000").get(Account, "alice").balance)',
    ]
    examples.insert(0, "import concoord\nfrom bank import Account")
    assert run(examples, "bank.Account", folder / "example.py") == "100\n"


def test_tests_of_the_guide_pass(folder: Path) -> None:
    (folder / "test_booking.py").write_text(blocks("docs/guide/test.md", "python")[1])
    subprocess.run([sys.executable, "-m", "pytest"], check=True)


def test_all_examples_compile_and_their_imports_exist() -> None:
    """Check also the fragments that are no complete programs."""
    for page in (ROOT / "docs").rglob("*.md"):
        for example in blocks(page, "python"):
            for node in ast.walk(ast.parse(textwrap.dedent(example), page)):
                if isinstance(node, ast.ImportFrom) and node.module.startswith("concoord"):
                    exec(ast.unparse(node), {})
