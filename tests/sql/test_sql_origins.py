"""SQL on folders, backups and archives, and what a query costs a replica."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.cluster import Cluster
from support.dev import CONCOORD
from support.folders import OPEN
from support.needs import require
from support.waiting import until

import concoord
from concoord import proxy

if TYPE_CHECKING:
    from support.folders import Project

ITEMS = "sql", "SELECT items FROM Cart", "--json", "-b", "./data"

LIBRARY = """
import dataclasses, enum, os
from decimal import Decimal
import concoord

class State(enum.Enum):
    NEW = 1

class Cents(int):
    pass

@dataclasses.dataclass(frozen=True, slots=True)
class Price:
    net: int
    tax: int

class Cover:
    color = "red"

class Sums:
    total = 0

    def __getstate__(self):
        return {"items": [1, 2]}

    def __setstate__(self, state):
        self.total = sum(state["items"])

class Item:
    shelf = "main"
    fine = Decimal("0.50")

class Book(Item):
    LIMIT = 3
    state = State.NEW
    price = Price(100, 19)
    vendor = os.environ.get("VENDOR")  # concoord: ignore

    def add(self, cents):
        self.cover = Cover()
        self.sums = Sums()
        self.cents = Cents(cents)

    def move(self):
        self.shelf = "attic"
        self.vendor = None

class Loan:
    def __init__(self, days, day):
        self.days = days
        self.day = day
        self.notes = concoord.SortedDict()

    @property
    def weeks(self):
        return self.days // 7

    @weeks.setter
    def weeks(self, weeks):
        self.days = weeks * 7

    def extend(self, day):
        self.weeks = 4
        self.until = day
"""
FILL_LIBRARY = """
import concoord, library
db = concoord.open("./data", library.Book, library.Loan)
db.get(library.Book, 1).add(9)
db.get(library.Book, 2).add(100)
db.get(library.Book, 2).move()
"""

BILLING = """
from dataclasses import dataclass
from decimal import Decimal

@dataclass
class Bill:
    customer: str
    total: Decimal

class Invoice:
    def issue(self, day, data):
        self.day = day
        self.data = data
"""

INVOICING = """
from datetime import date
from decimal import Decimal
import concoord
from billing import Bill, Invoice

db = concoord.open("./data", Invoice)
db.get(Invoice, 1).issue(date(2027, 1, 5), Bill("ada", Decimal("12.10")))
db.get(Invoice, 2).issue(date(2027, 1, 9), Bill("ada", Decimal("4.95")))
query = "SELECT month(day), sum(data.total) FROM Invoice WHERE data.customer = ? GROUP BY 1"
print(db.sql(query, params=["ada"]).fetchall())
"""


@pytest.mark.long
def test_decimals_in_a_dataclass_are_summed_and_printed_exactly(project: Project) -> None:
    project.write("billing.py", BILLING)
    assert project.output(INVOICING) == "[(1, Decimal('17.05'))]"
    query = "SELECT object_name, day, data.total FROM Invoice"
    assert project.command("sql", query, "-b", "./data").stdout.splitlines() == [
        "object_name  day         total",
        "1            2027-01-05  12.10",
        "2            2027-01-09   4.95",
    ]


@pytest.mark.long
def test_folder_is_read_while_it_is_open_and_without_its_code(project: Project) -> None:
    with project.running(OPEN + "cart.add(1)") as program:
        assert program.ask("db.sql('SELECT items FROM Cart').fetchall()") == "[([1],)]"
        assert json.loads(project.command(*ITEMS).stdout) == [{"items": [1]}]
        program.ask("db.close()")
    # No replica could run this code.
    project.write("shop.py", "raise ImportError")
    assert json.loads(project.command(*ITEMS).stdout) == [{"items": [1]}]


@pytest.mark.long
def test_closed_folder_has_the_defaults_and_columns_of_its_classes(project: Project, monkeypatch):
    def ask(query: str) -> list[tuple]:
        rows = json.loads(project.command("sql", query, "--json", "-b", "./data").stdout)
        return [tuple(it.values()) for it in rows]

    monkeypatch.setenv("VENDOR", "a secret")
    project.write("library.py", LIBRARY)
    project.output(FILL_LIBRARY)
    (project.folder / "library.py").unlink()
    books = "SELECT shelf, fine, state, price.net, cover.color, cents FROM Book ORDER BY cents"
    expected = [("main", "0.50", 1, 100, "red", 9), ("attic", "0.50", 1, 100, "red", 100)]
    assert ask(books) == expected
    loans = "SELECT avg(days), max(month(day)), max(year(until)), count(key) FROM Loan, Loan_notes"
    assert ask(loans) == [(None, None, None, 0)]
    tables = json.loads(project.command("sql", "--json", "-b", "./data").stdout)
    columns = {it["name"]: [column["name"] for column in it["columns"]] for it in tables}
    assert columns["Loan"] == ["object_name", "day", "days", "until"]
    assert "LIMIT" not in columns["Book"]
    # A default from the environment is not stored, so SQL can't know it.
    words = [*CONCOORD, "sql", "SELECT vendor FROM Book", "-b", "./data"]
    failed = subprocess.run(words, cwd=project.folder, capture_output=True, text=True, check=False)
    assert 'default that the class computes in object "1"' in failed.stderr
    # `__setstate__` replaces the default of `total`, so that field is mixed.
    ((sums,),) = ask("SELECT DISTINCT sums_json FROM Book")
    assert (sums.keys(), sums["items"]) == ({"items", "total_json"}, [1, 2])
    assert "secret" not in str(ask("FROM Book"))

    # Another branch has no `Book`, and gives other values to the other classes.
    branch = LIBRARY.replace("class Book", "class _Book").replace('"red"', '"blue"')
    project.write("library.py", branch.replace("net: int\n    tax: int", "tax: int\n    net: int"))
    project.output('import concoord, library; concoord.open("./data", library.Loan)')
    assert ask(books) == expected


def test_kill_during_the_copy_of_a_closed_folder_leaves_no_file(project: Project) -> None:
    project.output(OPEN + "cart.add(1)")
    temporary = project.folder / "temporary"
    temporary.mkdir()
    # The checksums are copied last, and the command then waits for a writer of this pipe.
    (checksums,) = project.data.glob("store-*-sums")
    checksums.unlink()
    os.mkfifo(checksums)
    environment = {**os.environ, "TMPDIR": str(temporary)}
    with subprocess.Popen([*CONCOORD, *ITEMS], cwd=project.folder, env=environment) as process:
        try:
            until(lambda: bytes_of_open_files(process.pid, temporary))
            assert list(temporary.iterdir()) == []
        finally:
            process.kill()
    assert list(temporary.iterdir()) == []


@pytest.mark.long_after(1)
@pytest.mark.parametrize("pattern", ["identity", "log-*", "store-*"])
def test_file_that_the_user_may_not_read_is_no_damage(project: Project, pattern: str) -> None:
    project.output(OPEN + "cart.add(1)")
    for file in project.data.glob(pattern):
        file.chmod(0)
    command = [*CONCOORD, *ITEMS]
    if os.geteuid() == 0:
        require("root")
        # In a new namespace, root loses its right to read all files.
        command = ["unshare", "--user", *command]
    done = subprocess.run(command, cwd=project.folder, capture_output=True, text=True, check=False)
    assert (done.returncode, "Permission denied" in done.stderr) == (1, True), done.stderr
    assert "damaged" not in done.stderr


def bytes_of_open_files(pid: int, folder: Path) -> int:
    total = 0
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            if descriptor.readlink().parent == folder:
                total += descriptor.stat().st_size
    return total


@pytest.mark.long
def test_query_on_a_closed_folder_has_no_temporary_file_with_a_name(project: Project) -> None:
    project.output(OPEN + "cart.add(1)")
    temporary = project.folder / "temporary"
    temporary.mkdir()
    words = [*CONCOORD, "sql", f"SELECT count(*) AS n FROM glob('{temporary}/**')", "--json"]
    environment = {**os.environ, "TMPDIR": str(temporary)}
    output = subprocess.check_output([*words, "-b", "./data"], cwd=project.folder, env=environment)
    assert json.loads(output) == [{"n": 0}]


@pytest.mark.long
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


@pytest.mark.long
def test_closed_folder_may_be_read_only(project: Project) -> None:
    require("root")
    project.output(OPEN + "cart.add(1)")
    (project.folder / "shop.py").unlink()
    script = 'mount --bind -o ro data data && ! touch data/probe 2>/dev/null && exec "$@"'
    command = ["unshare", "--mount", "sh", "-c", script, "-", *CONCOORD, *ITEMS]
    assert json.loads(subprocess.check_output(command, cwd=project.folder)) == [{"items": [1]}]


@pytest.mark.long
def test_archive_is_read_at_a_time(bank) -> None:
    bank["a"].book(5)
    at = bank.archived()
    bank["a"].book(1)
    bank.archived()
    query = "SELECT balance FROM Account WHERE object_name = 'a'"
    for options, balance in (["--at", at], 105), ([], 106):
        found = bank.output("sql", query, "--json", "--backup", bank.url, *options)
        assert json.loads(found) == [{"balance": balance}]


@pytest.mark.long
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
