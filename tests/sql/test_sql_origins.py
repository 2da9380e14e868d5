"""SQL on folders, backups and archives, and what a query costs a replica."""

from __future__ import annotations

import json
import subprocess
from typing import TYPE_CHECKING

import pytest
from support.cluster import Cluster
from support.dev import CONCOORD
from support.folders import OPEN
from support.needs import require
from support.pages import blocks

import concoord
from concoord import proxy

if TYPE_CHECKING:
    from support.folders import Project

PAGE = "docs/reference/sql.md"
ITEMS = "sql", "SELECT items FROM Cart", "--json", "-b", "./data"


@pytest.mark.pages
def test_examples_of_the_page_print_what_it_shows(project: Project) -> None:
    billing, program = blocks(PAGE, "python")
    project.write("billing.py", billing)
    assert project.output(program) == program.rpartition("# ")[2].strip()
    line, _, table = blocks(PAGE, "console")[1].partition("\n")
    assert project.follow_advice(f"`{line.removeprefix('$ ')}`", "sql").stdout == table


def test_folder_is_read_while_it_is_open_and_without_its_code(project: Project) -> None:
    with project.running(OPEN + "cart.add(1)") as program:
        assert program.ask("db.sql('SELECT items FROM Cart').fetchall()") == "[([1],)]"
        assert json.loads(project.command(*ITEMS).stdout) == [{"items": [1]}]
        program.ask("db.close()")
    # No replica could run this code.
    project.write("shop.py", "raise ImportError")
    assert json.loads(project.command(*ITEMS).stdout) == [{"items": [1]}]


def test_green_threads_run_queries_and_leave_no_files(project: Project, monkeypatch) -> None:
    temporary = project.folder / "temporary"
    temporary.mkdir()
    monkeypatch.setenv("TMPDIR", str(temporary))
    program = f"""
from gevent import monkey; monkey.patch_all()
import gevent, os
{OPEN}
cart.add(1)
queries = [gevent.spawn(lambda: db.sql("SELECT items FROM Cart").fetchall()) for _ in range(2)]
print([it.get() for it in queries], os.listdir("temporary"))
"""
    done = project.python("-c", program)
    assert (done.stdout, done.stderr) == ("[[([1],)], [([1],)]] []\n", "")


def test_closed_folder_may_be_read_only(project: Project) -> None:
    require("root")
    project.output(OPEN + "cart.add(1)")
    (project.folder / "shop.py").unlink()
    script = 'mount --bind -o ro data data && ! touch data/probe 2>/dev/null && exec "$@"'
    command = ["unshare", "--mount", "sh", "-c", script, "-", *CONCOORD, *ITEMS]
    assert json.loads(subprocess.check_output(command, cwd=project.folder)) == [{"items": [1]}]


def test_archive_is_read_at_a_time(bank) -> None:
    bank["a"].book(5)
    at = bank.archived()
    bank["a"].book(1)
    bank.archived()
    query = "SELECT balance FROM Account WHERE object_name = 'a'"
    for options, balance in (["--at", at], 105), ([], 106):
        found = bank.output("sql", query, "--json", "--backup", bank.url, *options)
        assert json.loads(found) == [{"balance": balance}]


def test_replica_sends_only_the_named_classes_and_counts_no_backup(tmp_path) -> None:
    with Cluster(tmp_path, "--audit-log", "audit") as cluster:
        cluster.environment.clear()
        cluster.start("concoord.object.bank.Bank")
        with concoord.Session(cluster.bootstrap) as db:
            proxy.Map(session=db).put("large", bytes(2 << 20))
        with concoord.connect(cluster.bootstrap) as bank:
            concoord.create(bank)

        def query(table: str) -> subprocess.CompletedProcess[str]:
            # The command can write no file that is as large as the map.
            limited = ["sh", "-c", 'ulimit -f 1000 && exec "$@"', "-", *cluster.program]
            words = "sql", f"SELECT count(*) FROM {table}", "-b", cluster.bootstrap
            return cluster.run(*words, program=limited)

        assert query("Bank").stdout.split() == ["count_star()", "1"]
        assert "can't be written" in query("Map_items").stderr
        assert cluster.metrics(0)["concoord_last_backup_timestamp_seconds"] == 0
        cluster.until(lambda: "sql concoord.object.bank.Bank" in (tmp_path / "audit").read_text())
