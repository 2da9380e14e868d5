"""`db.sql` and `concoord sql`: tables, refusals, rights, formats and temporary files."""

from __future__ import annotations

import asyncio
import contextlib
import csv
import gc
import io
import json
import os
import select
import socket
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any

import duckdb
import pytest
import queried
from queried import Customer, Order, Shelf, Wallet
from support.dev import CONCOORD
from support.tokens import key_client
from support.waiting import until

import concoord
import concoord.aio
from concoord import proxy
from concoord.exception import AccessDeniedError, ClosedError, RefusedError, UnreachableError
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

TEXTS = ["=1+1", "+1", "-1", "@A1", "\t=1", " =1", "a=1", 'say "hi", twice\n', "\x1b[2J", ""]
TOTAL = 'SELECT sum(cents) FROM "Order"'
CLASSES = [Shelf, Customer, Order, queried.Customer_notes, queried.Counter]


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with Cluster(1, CLASSES) as cluster, concoord.Session(cluster.address) as db:
        for name in list(db.objects(Shelf)):
            concoord.remove(db.get(Shelf, name))
        for number, text in enumerate(TEXTS):
            db.get(Shelf, number).fill({"text": text, "=number": -number})
        db.get(Customer, "ada").note(7, "tea")
        db.get(Order, 1).place("ada", 1200)
        db.get(Order, 2).place("ada", 500)
        db.get(queried.Counter, "own").touch()
        proxy.Counter(session=db, name="built in").set(5)
        proxy.Map(session=db, name="sizes").put("a", queried.Box(queried.Size.LARGE, None))
        yield cluster.address


@pytest.fixture
def db(address: str) -> Iterator[concoord.Session]:
    with concoord.Session(address) as session:
        yield session


@pytest.fixture
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty folder for the temporary files of this process and its children."""
    folder = tmp_path / "it's [a]=*"
    folder.mkdir()
    monkeypatch.setenv("TMPDIR", str(folder))
    monkeypatch.setattr(tempfile, "tempdir", None)
    return folder


def open_files(process: int, folder: Path) -> list[str]:
    """Return the files in that folder which a process has open, also those without a name."""
    targets = []
    for descriptor in Path(f"/proc/{process}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            targets.append(str(descriptor.readlink()))
    return [it for it in targets if it.startswith(str(folder))]


def command(*words: object, code: int = 0, **options: Any) -> str:
    """Run `concoord sql`. Return its result, or its message if it fails."""
    done = subprocess.run(
        [*CONCOORD, "sql", *map(str, words)], capture_output=True, check=False, **options
    )
    assert done.returncode == code, done.stderr
    return (done.stderr if code else done.stdout).decode()


def test_classes_and_sorted_dicts_are_tables(db) -> None:
    query = """
        SELECT c.object_name, c.box, n.key, n.value, b.key, sum(o.cents)
        FROM customer c JOIN "Order" o ON o.customer = c.object_name
        JOIN Customer_notes_2 n ON n.object_name = c.object_name, Customer_box_right b
        WHERE email IS NULL AND cents > $least GROUP BY ALL
    """
    found = db.sql(query, params={"least": 1}).fetchall()
    assert found == [("ada", {"left": 1}, 7, "tea", "tea", 1700)]
    assert db.sql("FROM Customer_unused").columns == ["object_name", "key", "value"]
    assert db.sql("FROM Customer_notes").fetchall() == []


def test_built_in_classes_give_way_to_those_of_the_user(db) -> None:
    query = "SELECT a.object_name, b.value, m.value.left FROM Counter a, Counter_2 b, Map_items m"
    assert db.sql(query).fetchall() == [("own", 5, 2)]


def test_only_named_classes_are_copied(db) -> None:
    query = "SELECT view_name FROM duckdb_views() WHERE NOT internal AND 'Shelf' > '' ORDER BY 1"
    assert db.sql(query).fetchall() == [("Shelf",)]


def test_relation_keeps_its_moment_and_gives_a_data_frame(db) -> None:
    relation = db.sql('SELECT cents FROM "Order" WHERE customer = ?', params=["ada"])
    db.get(Order, 3).place("ada", 1)
    concoord.remove(db.get(Order, 3))
    assert relation.df()["cents"].tolist() == [1200, 500]


def test_task_gets_the_rows_and_other_tasks_run_meanwhile(address: str) -> None:
    async def main() -> None:
        with concoord.aio.open(address) as db:
            query = asyncio.ensure_future(db.sql(TOTAL))
            await asyncio.sleep(0)
            assert not query.done()
            assert (await query).fetchall() == [(1700,)]
            # The query runs during the `await`, and not when its rows are fetched.
            with pytest.raises(duckdb.Error, match="too late"):
                await db.sql("SELECT error('too late') FROM Shelf")

    asyncio.run(main())


def test_cancelled_task_ends_its_copy() -> None:
    def has_copier() -> bool:
        lines = []
        for children in Path("/proc/self/task").glob("*/children"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                pids = children.read_text().split()
                lines += [Path(f"/proc/{it}/cmdline").read_bytes() for it in pids]
        return any(b"--copy" in it for it in lines)

    async def main(silent: socket.socket) -> None:
        with concoord.aio.open(f"127.0.0.1:{silent.getsockname()[1]}", timeout="1h") as db:
            query = asyncio.ensure_future(db.sql(TOTAL))
            await asyncio.to_thread(until, has_copier)
            query.cancel()

    with socket.create_server(("127.0.0.1", 0)) as silent:
        # This waits for the thread of the query.
        asyncio.run(main(silent))
    assert not has_copier()


@pytest.mark.long
def test_more_queries_than_a_replica_serves_at_once_all_succeed(db) -> None:
    with ThreadPoolExecutor(20) as threads:
        assert set(threads.map(lambda _: db.sql(TOTAL).fetchall()[0], range(40))) == {(1700,)}


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE Shelf SET text = 'a'",
        "/* é */ delete from Shelf",
        "SELECT 1; DROP VIEW Shelf",
        "EXPLAIN ANALYZE INSERT INTO Shelf VALUES (1)",
        "WITH a AS (SELECT 1) DELETE FROM Shelf",
        "CREATE TABLE a AS PIVOT Shelf ON text",
        "SET autoload_known_extensions = true",
    ],
)
def test_change_is_refused_before_anything_is_copied(statement: str) -> None:
    with concoord.Session("127.0.0.1:1", lazy=True) as db:
        db.close()
        with pytest.raises(RefusedError, match=r"concoord\.edit"):
            db.sql(statement)


def test_all_forms_of_a_query_run(db, address: str) -> None:
    pivot = '-- totals\nPIVOT "Order" ON customer USING sum(cents) GROUP BY customer;'
    assert db.sql(pivot).fetchall()[0][-1] == 1700
    assert "1700" in command("-b", address, "--", pivot)
    for query in "EXPLAIN SELECT 1", "(SELECT 'as (delete ')", "DESCRIBE Shelf":
        assert db.sql(query).fetchall()


@pytest.mark.long
def test_mistakes_are_explained(db, address: str) -> None:
    with pytest.raises(duckdb.ParserException, match='write the table as "Order"'):
        db.sql("SELECT count(*) FROM order o ORDER BY 1")
    with pytest.raises(duckdb.ParserException) as raised:
        db.sql('SELECT 1 FROM "Order" ORDER BY')
    assert "reserves" not in str(raised.value)
    with pytest.raises(duckdb.CatalogException, match="lists the tables"):
        db.sql("FROM query")
    with pytest.raises(RefusedError, match="the query is empty"):
        db.sql(" ;")
    with pytest.raises(RefusedError, match="has 2 queries"):
        db.sql("SELECT 1; SELECT 2")
    with pytest.raises(TypeError, match="query"):
        db.sql(Order)
    db.close()
    with pytest.raises(ClosedError):
        db.sql(TOTAL)
    assert '"Order"' in command("FROM Order", "-b", address, code=1)
    assert "\\t" not in command("SELECT sum(text) FROM Shelf", "-b", address, code=1)
    assert "objects edit" in command("DELETE FROM Shelf", "-b", address, code=8)


def test_unreachable_cluster_raises_after_the_timeout() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        with concoord.Session(address, 0.3, lazy=True) as db, pytest.raises(UnreachableError):
            db.sql(TOTAL)
        assert "no replica answers" in command(TOTAL, "-b", address, code=5)


def test_duckdb_loads_no_extension_and_contacts_no_host(db) -> None:
    settings = "autoinstall_known_extensions autoload_known_extensions custom_extension_repository"
    relation = db.sql("SELECT " + ",".join(f"current_setting('{it}')" for it in settings.split()))
    installs, loads, repository = relation.fetchall()[0]
    assert (installs, loads, repository[0]) == (False, False, "/")
    with pytest.raises(duckdb.Error, match="locked"):
        relation.query("it", "SET autoload_known_extensions = true")
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        with pytest.raises(duckdb.Error, match="httpfs"):
            db.sql(f"FROM '{url}/a.csv'")
        for start in "", "EXPLAIN ANALYZE ", "EXPLAIN (ANALYZE) ":
            with pytest.raises(RefusedError):
                db.sql(f"{start}INSTALL httpfs FROM '{url}'")
        assert select.select([server], [], [], 0)[0] == []


def test_no_token_can_run_sql(address: str, tmp_path: Path, monkeypatch) -> None:
    key = tmp_path / "token"
    rights = "--read=*", "--call=*", "--admin=*", "--attributes=*"
    subprocess.run([*key_client(), "web", *rights, "-o", key], check=True)
    for words in [TOTAL], []:
        assert "needs the cluster key" in command(*words, "-b", address, "--key", key, code=8)
    # The session keeps the token, although the default key file is that of an operator.
    with monkeypatch.context() as patch:
        patch.setenv("CONCOORD_KEY_FILE", str(key))
        by_variable = concoord.Session(address)
    for session in by_variable, concoord.Session(f"{address}?key={key}"):
        with session, pytest.raises(AccessDeniedError, match="needs the cluster key"):
            session.sql(TOTAL)


def test_copy_has_no_name_and_lives_as_long_as_its_relations(db, temporary: Path) -> None:
    derived = db.sql('FROM "Order"').filter("cents > 1000")
    gc.collect()
    assert open_files(os.getpid(), temporary)
    assert list(temporary.iterdir()) == []
    assert derived.fetchall() == [("1", "ada", 1200)]
    del derived
    assert not open_files(os.getpid(), temporary)
    with pytest.raises(duckdb.BinderException):
        db.sql("SELECT missing FROM Shelf")
    assert not open_files(os.getpid(), temporary)


def test_copy_survives_a_forked_child(address: str) -> None:
    program = f"""
import concoord, os, sys
relation = concoord.open({address!r}).sql({TOTAL!r})
if not os.fork():
    sys.exit()
os.wait()
print(relation.fetchall())
"""
    assert subprocess.check_output([sys.executable, "-c", program]) == b"[(1700,)]\n"


def test_killed_command_leaves_no_file_and_no_process(address: str, temporary: Path) -> None:
    query = "SELECT text FROM Shelf, range(1_000_000_000_000)"
    words = [*CONCOORD, "sql", query, "-o", temporary / "a.csv", "-b", address]
    with subprocess.Popen(words, stderr=subprocess.PIPE) as process:

        def has_result() -> bool:
            children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
            return any(Path(f"/proc/{it}/fd/1").stat().st_size for it in children)

        try:
            until(has_result)
        finally:
            process.kill()
        # The process of the query has this pipe open, too.
        assert process.stderr.read() == b""
    assert list(temporary.iterdir()) == []


def test_query_beyond_the_memory_writes_no_file_and_names_the_variable(
    address: str, temporary: Path, monkeypatch
) -> None:
    monkeypatch.setenv("CONCOORD_SQL_MEMORY", "20MB")
    query = "SELECT sum(n) FROM (SELECT DISTINCT hash(range) AS n FROM range(3_000_000))"
    message = command(query, "-b", address, code=1, cwd=temporary)
    assert "CONCOORD_SQL_MEMORY=" in message
    assert "SET " not in message


def test_missing_duckdb_is_explained(db, address: str, tmp_path: Path, monkeypatch) -> None:
    advice = "pip install 'concoord-rs[sql]'"
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    for source in "raise ImportError", "__version__ = '1.1.3'":
        (tmp_path / "duckdb.py").write_text(source)
        assert advice in command(TOTAL, "-b", address, code=1, env=environment)
    assert "Shelf" in command("-b", address, env=environment)
    assert "--python" in command(TOTAL, "-b", address, "--python", tmp_path / "none", code=1)
    monkeypatch.setitem(sys.modules, "duckdb", None)
    with pytest.raises(ImportError) as raised:
        db.sql(TOTAL)
    assert advice in str(raised.value)


def test_variable_sets_the_memory(db, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CONCOORD_SQL_MEMORY", "2GiB")
    assert db.sql("SELECT current_setting('memory_limit')").fetchall()[0] == ("2.0 GiB",)
    monkeypatch.setenv("CONCOORD_SQL_MEMORY", "much")
    with pytest.raises(ValueError, match="CONCOORD_SQL_MEMORY must be a size"):
        db.sql(TOTAL)


def test_command_lists_the_tables(address: str) -> None:
    tables = {it.pop("name"): it for it in json.loads(command("--json", "-b", address))}
    assert " ".join(sorted(tables)) == (
        "Counter Counter_2 Customer Customer_box_right Customer_notes Customer_notes_2 "
        "Customer_unused Map Map_items Order Shelf"
    )
    assert (tables["Order"]["class"], tables["Order"]["rows"]) == ("queried.Order", 2)
    assert tables["Order"]["columns"][2] == {"name": "cents", "type": "BIGINT"}
    assert "2  object_name VARCHAR, customer VARCHAR, cents BIGINT\n" in command("-b", address)


def test_table_is_aligned_and_escaped(address: str, temporary: Path) -> None:
    query = """SELECT text, "=number" * 100 AS n, NULL::TEXT AS n FROM Shelf LIMIT 2 OFFSET 7"""
    assert command(query, "-b", address).splitlines() == [
        "text                  n  n",
        'say "hi", twice\\n  -700  NULL',
        "\\x1b[2J            -800  NULL",
    ]
    assert list(temporary.iterdir()) == []


def test_texts_in_csv_are_no_formulas_unless_asked(address: str) -> None:
    def rows(*options: str) -> list[list[str]]:
        text = command('SELECT text, "=number" FROM Shelf', "--csv", "-b", address, *options)
        return list(csv.reader(io.StringIO(text, newline="")))

    exact = [["text", "=number"], *([text, str(-at)] for at, text in enumerate(TEXTS))]
    assert rows("--exact-texts") == exact
    guarded = [[f"'{text}", number] for text, number in exact[1:7]]
    assert rows() == [["text", "'=number"], *guarded, *exact[7:]]


def test_json_keeps_all_digits(address: str) -> None:
    query = """
        SELECT 12345678901234567890.12 AS a, 1::HUGEINT << 70 AS a, 'nan'::DOUBLE AS b,
            {'j': ['{"k": 1}'::JSON], 't': TIMESTAMPTZ '2027-01-31 01:00:00+01'} AS c,
            INTERVAL '-90 seconds' AS d, MAP {1: 'é\x1b'} AS e, 'a'::BLOB AS f
    """
    text = command(query, "--json", "-b", address)
    assert text.replace("\n", "").isprintable()
    assert json.loads(text) == [
        {
            "a": "12345678901234567890.12",
            "a_2": 2**70,
            "b": "NaN",
            "c": {"j": [{"k": 1}], "t": "2027-01-31T00:00:00+00:00"},
            "d": "-P0DT0H1M30S",
            "e": {"1": "é\x1b"},
            "f": "YQ==",
        }
    ]


@pytest.mark.long
def test_file_is_private_and_replaced_only_by_a_whole_result(address: str, tmp_path: Path) -> None:
    file = tmp_path / "total.parquet"
    query = """SELECT sum(cents) + (1::BIGINT << 60) AS "a""b" FROM "Order" """
    assert command(query, "-o", file, "-b", address) == ""
    assert "late" in command("SELECT error('late') FROM Shelf", "-o", file, "-b", address, code=1)
    assert (list(tmp_path.iterdir()), file.stat().st_mode & 0o777) == ([file], 0o600)
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as reader:
        relation = reader.read_parquet(str(file))
        assert (relation.columns, relation.fetchall()) == (['a"b'], [(2**60 + 1700,)])
    command("SELECT 1 AS a, NULL AS b, '' AS c", "-o", tmp_path / "a.csv", "-b", address)
    assert (tmp_path / "a.csv").read_text() == '"a","b","c"\n1,,""\n'
    for words in ["-o", "a.txt"], ["-o", "a.parquet", "--csv"], ["--exact-texts"]:
        command(TOTAL, *words, "-b", address, code=2, cwd=tmp_path)


def test_null_in_a_single_column_is_a_row_of_csv(address: str) -> None:
    text = command("SELECT unnest([1, NULL]) AS a", "--csv", "-b", address)
    assert list(csv.reader(io.StringIO(text))) == [["a"], ["1"], [""]]


def test_parquet_keeps_nested_sums_and_durations(address: str, tmp_path: Path) -> None:
    file = tmp_path / "exact.parquet"
    query = """
        SELECT [n, NULL], {'a"': {'n': n}, 'b': NULL::STRUCT(n HUGEINT)}, MAP {n: [d]}, (d, 'a'), d,
            TIMETZ '10:00:00+02'
        FROM (SELECT 9007199254740993::HUGEINT AS n, -INTERVAL '1999 microseconds' AS d)
    """
    command(query, "-o", file, "-b", address)
    n = 2**53 + 1
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as reader:
        assert reader.read_parquet(str(file)).fetchall()[0] == (
            [n, None],
            {'a"': {"n": n}, "b": None},
            {n: [-1999]},
            {"element1": -1999, "element2": "a"},
            -1999,
            "10:00:00+02",
        )


def test_rows_are_streamed_and_their_reader_may_leave_early(address: str) -> None:
    words = [*CONCOORD, "sql", "FROM range(1_000_000_000_000)", "-b", address]
    for options in [], ["--csv"]:
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen([*words, *options], **pipes) as process:
            assert b"range" in process.stdout.readline()
            process.stdout.close()
            assert process.stderr.read() == b""
        assert process.returncode == 0


def test_backup_needs_no_key(address: str, tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    subprocess.run([*CONCOORD, "snapshot", "save", backup, "-b", address], check=True)
    with backup.open("rb") as file:
        assert "1700" in command(TOTAL, "--backup", "-", "--key", tmp_path / "none", stdin=file)


@pytest.mark.long
def test_each_query_sees_the_same_total_during_transfers_and_a_failover() -> None:
    wallets, opening = 20, 100
    is_over = threading.Event()

    def transfer(db: concoord.Session, step: int) -> None:
        number = 0
        while not is_over.is_set():
            number += 1
            target = str((number + step) % wallets)
            db.get(Wallet, number % wallets).transfer(target, number % 7 + step)

    with Cluster(3, Wallet) as cluster, ThreadPoolExecutor() as threads:
        leader = cluster.leader
        # The session is told of one replica, and finds the others itself.
        with concoord.Session(leader.address) as db:
            for number in range(wallets):
                db.get(Wallet, number).add(opening)
            transfers = [threads.submit(transfer, db, step) for step in (1, 3)]
            states = set()
            try:
                while len(states) < 8:
                    if len(states) == 4 and leader.alive:
                        threads.submit(leader.kill)
                    query = "SELECT sum(balance), list(balance)::VARCHAR FROM Wallet"
                    total, balances = db.sql(query).fetchall()[0]
                    assert total == wallets * opening
                    assert not any(it.done() for it in transfers)
                    states.add(balances)
            finally:
                is_over.set()
            for each in transfers:
                each.result()
            assert not leader.alive
