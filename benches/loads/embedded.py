"""A folder beside `sqlite3` and SQLAlchemy's ORM: loading, searching, summing and editing orders.

One thread works on 100,000 orders with two indexes. SQLite has WAL and `synchronous=FULL`, and
commits the load and the edit once each. ConCoord uses `db.batch()`, `fields=` and `db.sql`.

Each figure is the processor time of all processes for one order, as the median of alternating
rounds. For a folder, it includes the checkpoint that follows the writes. The revenue by month is
compared with `concoord export` of the class and the same query on its file, and all other work with
the ORM. The load fails if a ratio exceeds its limit, or if a system has a wrong result.

One read and one write each have a transaction of their own. The two rows for a program give the
time of a whole new process, with all that it starts, on a database with one order.
"""

import collections
import contextlib
import datetime
import functools
import importlib.util
import math
import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from runner import builds, servers
from runner.rounds import Figures, alternate, medians
from runner.tables import Rows
from support.paths import ROOT
from support.processes import cpu_seconds

CUSTOMERS = 5000
FIRST_DAY = datetime.datetime(2026, 1, 1)
PRAGMAS = "PRAGMA journal_mode=WAL", "PRAGMA synchronous=FULL"
PACKAGES = "duckdb", "sqlalchemy"

SETTLING_SECONDS = 4
"""The time from the last write until a folder is idle. It includes a checkpoint."""

LONE_CALLS = 5000
"""How many orders are read, and written, one by one."""

EXPORT = "export"
"""The name of the figure for the revenue by `concoord export`."""

TIMED_PROGRAM = """
import ctypes, os, resource, subprocess, sys
PR_SET_CHILD_SUBREAPER = 36
ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
subprocess.run([sys.executable, "program.py"], check=True)
try:
    while True:
        os.wait()
except ChildProcessError:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    print(used.ru_utime + used.ru_stime)
"""
"""Runs `program.py`, and prints the processor time of all its processes.

The replica of a folder detaches from its program. As a subreaper, this process adopts it, and so
gets its time, too.
"""

Revenue = dict[str, int]
"""The sum of the cents for each month, such as `2026-01`."""


class Work(NamedTuple):
    """A row of the report."""

    title: str
    rival: str
    """What ConCoord is compared with."""
    ratio_max: float
    ratio_aim: float


WORKS = {
    "load": Work("loading", "ORM", 3, 1.5),
    "search": Work("rows of a search with three fields", "ORM", 3, 1),
    "revenue": Work("revenue by month", EXPORT, 1.5, 0.5),
    "edit": Work("editing all", "ORM", 3, 1.5),
    "read": Work("one read of an attribute", "ORM", 1, 0.5),
    "write": Work("one write", "ORM", 0.7, 0.4),
    "start": Work("a program that opens and writes once", "ORM", 1, 0.6),
    "edited-start": Work("the same after an edit of a method", "ORM", 3, 1.5),
}
"""The works run in this order."""


class NewOrder(NamedTuple):
    """The input of the load."""

    number: int
    customer: str
    cents: int
    created: datetime.datetime


def options(add: Callable) -> None:
    add("--python", **builds.PYTHON)
    add("--folder", **servers.FOLDER)
    add("--orders", type=int, default=100_000)
    add("--rounds", type=int, default=3)
    add("--works", nargs="+", choices=WORKS, default=[*WORKS], help="the load always runs")
    add("--no-limits", action="store_true", help="accept any ratio, as small sizes need")


def run(options: Namespace) -> Rows:
    build = builds.importable_package(options)
    if missing := [it for it in PACKAGES if not importlib.util.find_spec(it)]:
        builds.install(build.python, "-m", "pip", "install", "--quiet", *missing)
    orders = _new_orders(options.orders)
    works = [it for it in WORKS if it == "load" or it in options.works]

    def measure(system: type[System], _load: object) -> Figures:
        with (
            tempfile.TemporaryDirectory(prefix="bench-", dir=options.folder) as folder,
            contextlib.closing(system(Path(folder), build.program)) as opened,
        ):
            figures = _measure(opened, works, orders)
        if "start" in works or "edited-start" in works:
            with tempfile.TemporaryDirectory(prefix="bench-", dir=options.folder) as folder:
                figures |= _measure_starts(system, Path(folder))
        return figures

    (rounds,) = alternate(measure, [_Folder, _Sqlite, _Orm], [None], options.rounds).values()
    figures = {name: medians(each) for name, each in rounds.items()}
    own = figures[_Folder.name]
    too_slow = []
    for name in works:
        work = WORKS[name]
        rival = own[EXPORT] if work.rival == EXPORT else figures[work.rival][name]
        ratio = own[name] / rival if rival else math.inf
        yield {
            "µs per order or program": work.title,
            **{system: it[name] for system, it in figures.items()},
            EXPORT: rival if work.rival == EXPORT else "",
            "ratio": ratio,
            "to": work.rival,
            "at most": str(work.ratio_max),
            "aim": str(work.ratio_aim),
        }
        if ratio > work.ratio_max:
            too_slow.append(work.title)
    if too_slow and not options.no_limits:
        sys.exit(f"beyond the limit: {', '.join(too_slow)}")


def _new_orders(count: int) -> list[NewOrder]:
    """Return orders that are spread over one year."""
    step = datetime.timedelta(days=365) / count
    return [
        NewOrder(it, f"c{it % CUSTOMERS}", 100 + it % 9973, FIRST_DAY + it * step)
        for it in range(count)
    ]


def _measure(system: "System", works: list[str], orders: list[NewOrder]) -> Figures:
    """Do each work, check its result, and return its processor time for one order."""
    revenue: Revenue = collections.Counter()
    for order in orders:
        revenue[f"{order.created:%Y-%m}"] += order.cents

    def timed(name: str, work: Callable[[], Any], expected: object) -> float:
        before = system.used_seconds()
        result = work()
        if name in ("load", "edit"):
            system.settle()
        seconds = system.used_seconds() - before
        if name in ("load", "edit"):
            result = system.count("open" if name == "load" else "paid")
        if result != expected:
            sys.exit(f"{system.name} has a wrong result for {name}: {result}")
        return seconds / len(orders) * 1e6

    figures = {"load": timed("load", functools.partial(system.load, orders), len(orders))}
    if "search" in works:
        figures["search"] = timed("search", system.search, sum(revenue.values()))
    if "revenue" in works:
        figures["revenue"] = timed("revenue", system.revenue, revenue)
        if isinstance(system, _Folder):
            figures[EXPORT] = timed(EXPORT, system.revenue_by_export, revenue)
    if "edit" in works:
        figures["edit"] = timed("edit", system.edit, len(orders))
    return figures | _measure_lone_calls(system, works, orders[:LONE_CALLS])


def _measure_lone_calls(system: "System", works: list[str], orders: list[NewOrder]) -> Figures:
    """Read and write each order by itself, and return the processor time for one call."""

    def check(added: int) -> None:
        if any(system.read(it.number) != it.cents + added for it in orders):
            sys.exit(f"{system.name} has read a wrong value")

    figures = {}
    if "read" in works:
        # The first round fills the caches.
        check(0)
        before = system.used_seconds()
        check(0)
        figures["read"] = (system.used_seconds() - before) / len(orders) * 1e6
    if "write" in works:
        before = system.used_seconds()
        for order in orders:
            system.write(order.number)
        system.settle()
        figures["write"] = (system.used_seconds() - before) / len(orders) * 1e6
        check(1)
    return figures


def _measure_starts(system: type["System"], folder: Path) -> Figures:
    """Return the processor time of a program that writes once, before and after an edit."""
    (folder / "program.py").write_text(system.program)
    modules = [shutil.copy(it, folder) for it in ROOT.glob("benches/programs/orders*.py")]

    def microseconds() -> float:
        command = sys.executable, "-c", TIMED_PROGRAM
        return float(subprocess.check_output(command, cwd=folder)) * 1e6

    # The first run creates the database.
    microseconds()
    unchanged = microseconds()
    for module in map(Path, modules):
        source = module.read_text()
        assert "+= cents" in source, "the edit would change nothing"
        module.write_text(source.replace("+= cents", "+= int(cents)"))
    return {"start": unchanged, "edited-start": microseconds()}


def _total(rows: Iterator[tuple[str, int, datetime.datetime]]) -> int:
    """Use three fields of each row, and return the sum of the cents."""
    return sum(cents for customer, cents, created in rows if customer and created)


class System:
    """A database in a folder of its own."""

    name: str
    program: str
    """A script that opens the database, creates an order if it has none, and writes once."""

    def load(self, orders: list[NewOrder]) -> None:
        """Store the orders with the status "open"."""
        raise NotImplementedError

    def search(self) -> int:
        """Read three fields of all open orders through an index. Return the sum of the cents."""
        raise NotImplementedError

    def revenue(self) -> Revenue:
        """Add up the cents of each month with SQL."""
        raise NotImplementedError

    def edit(self) -> None:
        """Give each order the status "paid", one by one."""
        raise NotImplementedError

    def read(self, number: int) -> int:
        """Return the cents of one order."""
        raise NotImplementedError

    def write(self, number: int) -> None:
        """Add a cent to one order, and wait until that is durable."""
        raise NotImplementedError

    def count(self, status: str) -> int:
        """Return how many orders have this status."""
        raise NotImplementedError

    def close(self) -> None:
        """Close the database."""
        raise NotImplementedError

    def settle(self) -> None:
        """Wait for the work that earlier writes have left for the background."""

    def used_seconds(self) -> float:
        """Return the processor time of this process, and of the commands that it has run."""
        times = os.times()
        return time.process_time() + times.children_user + times.children_system


class _Folder(System):
    """`concoord.open` on a folder."""

    name = "ConCoord"
    program = """
import datetime, os, concoord, orders
is_new = not os.path.exists("data")
with concoord.open("./data", orders.Order) as db:
    if is_new:
        concoord.create(db.get(orders.Order, 1), "ada", 100, datetime.datetime.now())
    db.get(orders.Order, 1).add(1)
"""

    def __init__(self, folder: Path, program: Path) -> None:
        import duckdb
        from orders import Order

        import concoord

        self._program = program
        self._data = folder / "data"
        self._order = Order
        self._db = concoord.open(self._data, Order)
        self.count("open")
        self._replica = int((self._data / "lock").read_text())
        # The first query of a process initializes DuckDB, which neither way should pay for.
        duckdb.sql("SELECT 1").fetchall()
        self.settle()

    def load(self, orders: list[NewOrder]) -> None:
        import concoord

        with self._db.batch():
            for number, customer, cents, created in orders:
                concoord.create(self._db.get(self._order, number), customer, cents, created)

    def search(self) -> int:
        found = self._db.find(
            self._order.by_status, "open", fields=["customer", "cents", "created"]
        )
        fields = (row.fields for row in found)
        return _total((it["customer"], it["cents"], it["created"]) for it in fields)

    def revenue(self) -> Revenue:
        query = """SELECT strftime(created, '%Y-%m'), sum(cents) FROM "Order" GROUP BY 1"""
        return dict(self._db.sql(query).fetchall())

    def revenue_by_export(self) -> Revenue:
        """Export the class, and run the query of `revenue` on that file."""
        import duckdb

        file = self._data.with_name("orders.jsonl")
        builds.output(self._program, "export", "orders.Order", "-b", self._data, "-o", file)
        query = """
            SELECT strftime(state.created, '%Y-%m'), sum(state.cents)
            FROM read_json(?, columns={
                type: 'TEXT', state: 'STRUCT(cents BIGINT, created TIMESTAMP)'
            })
            WHERE type = 'object' GROUP BY 1
        """
        with duckdb.connect() as connection:
            return dict(connection.execute(query, [str(file)]).fetchall())

    def edit(self) -> None:
        import concoord

        with self._db.batch():
            for name in self._db.objects(self._order):
                concoord.edit(self._db.get(self._order, name), {"status": "paid"})

    def read(self, number: int) -> int:
        return self._db.get(self._order, number).cents

    def write(self, number: int) -> None:
        self._db.get(self._order, number).add(1)

    def count(self, status: str) -> int:
        return self._db.count(self._order.by_status, status)

    def close(self) -> None:
        self._db.close()

    def settle(self) -> None:
        time.sleep(SETTLING_SECONDS)

    def used_seconds(self) -> float:
        return super().used_seconds() + cpu_seconds([self._replica])


class _Sqlite(System):
    """Python's `sqlite3`, with tuples in place of objects."""

    name = "sqlite3"
    program = f"""
import os, sqlite3
is_new = not os.path.exists("orders.db")
db = sqlite3.connect("orders.db")
for pragma in {PRAGMAS}:
    db.execute(pragma)
with db:
    if is_new:
        db.execute("CREATE TABLE orders (id INTEGER PRIMARY KEY, cents)")
        db.execute("INSERT INTO orders VALUES (1, 100)")
    db.execute("UPDATE orders SET cents = cents + 1 WHERE id = 1")
db.close()
"""  # noqa: S608 - our own texts

    def __init__(self, folder: Path, _program: Path) -> None:
        self._db = sqlite3.connect(folder / "orders.db")
        for statement in (
            *PRAGMAS,
            "CREATE TABLE orders (id INTEGER PRIMARY KEY, customer, cents, created, status)",
            "CREATE INDEX by_customer ON orders (customer, created)",
            "CREATE INDEX by_status ON orders (status)",
        ):
            self._db.execute(statement)

    def load(self, orders: list[NewOrder]) -> None:
        rows = ((it.number, it.customer, it.cents, it.created.isoformat()) for it in orders)
        with self._db:
            self._db.executemany("INSERT INTO orders VALUES (?, ?, ?, ?, 'open')", rows)

    def search(self) -> int:
        rows = self._db.execute("SELECT customer, cents, created FROM orders WHERE status = 'open'")
        parse = datetime.datetime.fromisoformat
        return _total((customer, cents, parse(created)) for customer, cents, created in rows)

    def revenue(self) -> Revenue:
        query = "SELECT strftime('%Y-%m', created), sum(cents) FROM orders GROUP BY 1"
        return dict(self._db.execute(query).fetchall())

    def edit(self) -> None:
        with self._db:
            numbers = self._db.execute("SELECT id FROM orders").fetchall()
            self._db.executemany("UPDATE orders SET status = 'paid' WHERE id = ?", numbers)

    def read(self, number: int) -> int:
        return self._db.execute("SELECT cents FROM orders WHERE id = ?", [number]).fetchone()[0]

    def write(self, number: int) -> None:
        with self._db:
            self._db.execute("UPDATE orders SET cents = cents + 1 WHERE id = ?", [number])

    def count(self, status: str) -> int:
        query = "SELECT count(*) FROM orders WHERE status = ?"
        return self._db.execute(query, [status]).fetchone()[0]

    def close(self) -> None:
        self._db.close()


class _Orm(System):
    """SQLAlchemy's ORM on SQLite. All work but the revenue goes through objects."""

    name = "ORM"
    program = f"""
import datetime, os, sqlalchemy, sqlalchemy.orm
from orders_orm import Order
is_new = not os.path.exists("orders.db")
engine = sqlalchemy.create_engine("sqlite:///orders.db")
sqlalchemy.event.listen(engine, "connect", lambda db, _: [db.execute(it) for it in {PRAGMAS}])
with sqlalchemy.orm.sessionmaker(engine).begin() as session:
    if is_new:
        Order.metadata.create_all(engine)
        session.add(Order(id=1, customer="ada", cents=100, created=datetime.datetime.now()))
        session.flush()
    session.get(Order, 1).add(1)
engine.dispose()
"""

    def __init__(self, folder: Path, _program: Path) -> None:
        import sqlalchemy
        from orders_orm import Order
        from sqlalchemy.orm import sessionmaker

        def configure(connection: sqlite3.Connection, _record: object) -> None:
            for pragma in PRAGMAS:
                connection.execute(pragma)

        self._order = Order
        self._engine = sqlalchemy.create_engine(f"sqlite:///{folder / 'orders.db'}")
        sqlalchemy.event.listen(self._engine, "connect", configure)
        Order.metadata.create_all(self._engine)
        self._transaction = sessionmaker(self._engine).begin

    def load(self, orders: list[NewOrder]) -> None:
        with self._transaction() as session:
            for number, customer, cents, created in orders:
                session.add(self._order(id=number, customer=customer, cents=cents, created=created))

    def search(self) -> int:
        with self._transaction() as session:
            found = session.query(self._order).filter_by(status="open")
            return _total((it.customer, it.cents, it.created) for it in found)

    def revenue(self) -> Revenue:
        from sqlalchemy import func

        month = func.strftime("%Y-%m", self._order.created)
        with self._transaction() as session:
            return dict(session.query(month, func.sum(self._order.cents)).group_by(month).all())

    def edit(self) -> None:
        with self._transaction() as session:
            for order in session.query(self._order):
                order.status = "paid"

    def read(self, number: int) -> int:
        with self._transaction() as session:
            return session.get(self._order, number).cents

    def write(self, number: int) -> None:
        with self._transaction() as session:
            session.get(self._order, number).add(1)

    def count(self, status: str) -> int:
        with self._transaction() as session:
            return session.query(self._order).filter_by(status=status).count()

    def close(self) -> None:
        self._engine.dispose()
