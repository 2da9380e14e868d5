"""Runs the examples of the guides to monitoring, backups and erasure, and of troubleshooting.

`test_restore_guides.py` runs the commands that replace all data of a cluster.
"""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
import textwrap
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from support.cluster import Cluster
from support.folders import Project
from support.needs import require
from support.pages import blocks, run_program
from support.paths import ROOT
from support.waiting import until

import concoord
from concoord.exception import ObjectCrashedError

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [pytest.mark.pages, pytest.mark.cluster, pytest.mark.usefixtures("empty_folder")]

ARCHIVE = "docs/guide/archive.md"
ERASE = "docs/guide/erase.md"
MONITOR = "docs/guide/monitor.md"
TROUBLESHOOTING = "docs/troubleshooting.md"


def commands(page: str, words: str) -> str:
    """Return the commands of the only block that contains these words, without their output."""
    (block,) = (block for block in blocks(page, "console") if words in block)
    return "\n".join(re.findall(r"(?m)^ *\$ (.*)", block.replace("\\\n", "")))


def shell(script: str) -> str:
    output = subprocess.check_output(["bash", "-eo", "pipefail", "-c", script], text=True)
    print(script, output, sep="\n")
    return output


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """Start a replica of the tutorial's class, and set the variables of the guides."""
    Path("invoices.py").write_text(blocks("docs/tutorial.md", "python")[0])
    archive = tmp_path / "archive"
    options = "--data-dir=./replica", f"--archive={archive}", "--archive-interval=0.3"
    with Cluster(tmp_path, *options) as cluster:
        cluster.start("invoices.Invoices", 1, "-o", "concoord.object.jobs.Jobs")
        monkeypatch.setenv("CONCOORD_KEY_FILE", cluster.environment["CONCOORD_KEY_FILE"])
        monkeypatch.setenv("CLUSTER", cluster.bootstrap)
        monkeypatch.setenv("ARCHIVE", str(archive))
        yield cluster


def invoices_of(cluster: Cluster, shop: str) -> Any:
    proxy = concoord.connect(cluster.bootstrap, cls="invoices.Invoices", name=shop)
    return cluster.enter_context(proxy)


def issue_and_archive(cluster: Cluster, *shops: str) -> str:
    """Issue an invoice in each shop. Return a time at which the archive has all of them."""
    for shop in shops:
        invoices_of(cluster, shop).issue("Ada", 4200)
    until(lambda: shell("concoord export --backup $ARCHIVE || true").count("4200") == len(shops))
    return f"'{datetime.now(UTC):%F %T.%f} UTC'"


@pytest.mark.long
def test_cluster_is_checked_and_a_method_is_blocked(cluster: Cluster) -> None:
    invoices = invoices_of(cluster, "berlin")
    invoices.issue("Ada", 4200)
    with closing(concoord.Session(cluster.bootstrap)) as db:
        db.jobs("payments").start("charge")
    assert "payments" in shell(commands(MONITOR, "concoord status"))
    assert "invoices.Invoices.issue" in shell(commands(MONITOR, "concoord top"))

    shell(commands(MONITOR, "calls block"))
    with pytest.raises(ObjectCrashedError):
        invoices.issue("Bob", 1900)
    shell(commands(MONITOR, "calls unblock"))
    assert invoices.issue("Bob", 1900) == 2


def test_prometheus_accepts_the_settings_for_jobs(tmp_path: Path, monkeypatch) -> None:
    require("promtool")
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "keys"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))  # no cluster has used this key file
    shell("concoord key show >/dev/null")
    shell(commands(MONITOR, "jobs.token"))
    shutil.copy(ROOT / "deploy/monitoring/job-alerts.yml", ".")
    Path("prometheus.yml").write_text(textwrap.dedent(*blocks(MONITOR, "yaml")))
    shell("promtool check config prometheus.yml")


def test_archive_is_verified_and_one_object_is_restored(cluster: Cluster) -> None:
    before = issue_and_archive(cluster, "berlin")
    shell(commands(ARCHIVE, "archive verify"))
    shell(commands(ARCHIVE, "snapshot save"))
    assert "4200" in shell("concoord export --backup monday.backup")

    berlin = invoices_of(cluster, "berlin")
    berlin.mark_sent(1)
    assert berlin.issue("Bob", 1900) == 2
    assert "mark_sent" in shell(commands(ARCHIVE, "--since 2h"))
    assert "4200" in shell(commands(ARCHIVE, "objects show").replace("14:05", before))
    shell(commands(ARCHIVE, "restore Invoices berlin").replace("14:05", before))
    assert berlin.unsent() == {1: ("Ada", 4200)}
    assert berlin.issue("Cy", 700) == 2


def test_objects_of_a_list_are_restored(cluster: Cluster) -> None:
    require("jq")
    before = issue_and_archive(cluster, "berlin", "paris", "rome")
    berlin, paris, rome = (invoices_of(cluster, it) for it in ("berlin", "paris", "rome"))
    berlin.mark_sent(1)
    paris.mark_sent(1)
    rome.issue("Bob", 1900)
    # The cluster's time of a call may be slightly earlier than this program's time.
    script = commands(ARCHIVE, "--stdin").replace("--since 14:05", "--since 1h")
    shell(script.replace("14:05", before))
    assert [list(shop.unsent()) for shop in (berlin, paris, rome)] == [[1], [1], [1, 2]]
    assert {"berlin", "paris", "rome"} <= set(shell(commands(ARCHIVE, "--names")).splitlines())


@pytest.mark.long
def test_archive_fills_a_cluster_with_another_key(
    cluster: Cluster, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    issue_and_archive(cluster, "berlin")
    folder = tmp_path_factory.mktemp("test")
    shutil.copy("invoices.py", folder)
    with Cluster(folder, "--data-dir=./replica") as test:
        test.start("invoices.Invoices")
        monkeypatch.setenv("CONCOORD_KEY_FILE", test.environment["CONCOORD_KEY_FILE"])
        restore = commands(ARCHIVE, "--trust").replace("test.example.com:14000", test.bootstrap)
        assert "--trust" in shell(f"! {restore.replace(' --trust', '')} 2>&1")
        shell(restore)
        assert "4200" in test.ask("export", "Invoices")


@pytest.mark.long
def test_customer_of_a_folder_is_erased() -> None:
    Path("sales.py").write_text(blocks("docs/guide/model.md", "python")[0])
    run_program(
        "import concoord, sales",
        'db = concoord.open("./data", sales)',
        'concoord.create(db.get(sales.Customer, "ada"), "ada@example.com")',
    )
    traces = "concoord export -b ./data; concoord objects history Customer -b ./data"
    assert "ada" in shell(traces)
    shell(commands(ERASE, "--erase"))
    assert "ada" not in shell(traces)
    shell(commands(ERASE, "--events-keep"))


@pytest.mark.long
def test_first_commands_of_troubleshooting_run(tmp_path: Path) -> None:
    project = Project(tmp_path)
    with project.running('import concoord, shop; db = concoord.open("./data", shop)') as program:
        assert program.ask('db.get(shop.Cart, "ada").add("tea")') == "1"
        for line in commands(TROUBLESHOOTING, "concoord status").splitlines():
            done = project.command(*shlex.split(line, comments=True)[1:])
            assert done.returncode == 0, (line, done.stderr)


def test_messages_that_begin_a_row_are_in_the_source() -> None:
    files = [*ROOT.glob("crates/*/src/**/*.rs"), *ROOT.glob("python/concoord/**/*.py")]
    # A text may span several lines of the source.
    source = re.sub(r'\\\n\s*|"\n\s*f?"', "", "\n".join(file.read_text() for file in files))
    pages = (ROOT / MONITOR).read_text() + (ROOT / TROUBLESHOOTING).read_text()
    messages = re.findall(r"`(.*?)`", "".join(re.findall(r"(?m)^\| (`.*?) \|", pages)))
    # The product joins a message from parts, around its variables and its colons.
    parts = [part.strip() for message in messages for part in re.split("…|: ", message)]
    assert len(parts) > 30
    assert [part for part in parts if part not in source] == []
