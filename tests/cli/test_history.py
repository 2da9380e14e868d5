"""Keeping and reading the history: in Python, on the command line and over HTTP."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING

import jsonschema
import pytest
from notebook import Notebook
from support.dev import CONCOORD, Api
from support.needs import require
from support.paths import CLASSES
from support.stopwatch import takes_less_than
from support.tokens import key_client
from support.waiting import until
from tencounter import TenCounter

import concoord
import concoord.aio
from concoord.exception import AccessDeniedError, HistoryLostError, NoHistoryError, RefusedError
from concoord.proxy import Counter, Lock, Map
from concoord.testing import COUNTER, Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

Tens, Notebooks = concoord.proxy_for(TenCounter), concoord.proxy_for(Notebook)


@pytest.fixture(scope="module")
def shared() -> Iterator[Cluster]:
    with Cluster(1, [TenCounter, Notebook]) as cluster:
        yield cluster


@pytest.fixture
def address(shared: Cluster) -> str:
    return shared.address


@pytest.fixture
def session(address: str) -> Iterator[concoord.Session]:
    with contextlib.closing(concoord.Session(address)) as session:
        yield session


def run(address: str, *words: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    command = [*CONCOORD, *words, "-b", address]
    environment = {**os.environ, "TZ": "XYZ-2"}
    done = subprocess.run(command, capture_output=True, text=True, check=False, env=environment)
    assert done.returncode == code, done.stderr
    return done


def table(address: str, *words: str) -> list[list[str]]:
    lines = run(address, "objects", "history", *words).stdout.splitlines()
    return [re.split(r"  +", line) for line in lines]


def shown(address: str, *words: str) -> list[dict]:
    lines = run(address, "objects", "history", "--json", *words).stdout.splitlines()
    return [json.loads(line) for line in lines]


def token(name: str, *rights: str) -> str:
    return subprocess.check_output([*key_client(), name, *rights], text=True).strip()


def limited(address: str, folder: Path, name: str, *rights: str) -> concoord.Session:
    (folder / name).touch(0o600)
    (folder / name).write_text(token(name, *rights))
    return concoord.Session(f"{address}?key={folder / name}")


def fill(address: str, name: str, keys: range, value: str = "", cls=Notebooks) -> None:
    with cls(address, name=name) as values:
        for first in range(0, len(keys), 500):
            with values.batch():
                for key in keys[first : first + 500]:
                    values.put(key, value)


def metric(address: str, name: str, prefix: str = "concoord_history") -> float:
    with urllib.request.urlopen(f"http://{address}/metrics") as reply:
        return float(re.search(rf"^{prefix}_{name} (\S+)", reply.read().decode(), re.MULTILINE)[1])


@pytest.mark.long
def test_follower_without_clients_runs_and_times_a_lone_call() -> None:
    def entries_run(address: str) -> float:
        return metric(address, "apply_duration_seconds_count", "concoord")

    with Cluster(3, TenCounter) as cluster, Tens(cluster.address) as counter:
        for _ in range(3):
            before = {address: entries_run(address) for address in cluster.address.split(",")}
            counter.increment()
            until(lambda before=before: all(entries_run(it) > before[it] for it in before))


def test_records_have_time_caller_arguments_and_outcome(session) -> None:
    start = datetime.now(UTC) - timedelta(seconds=1)
    values = Notebooks(session=session, name="basic")
    values.put("a", (1, b"x"))
    values.get("a")
    with pytest.raises(TypeError):
        values.put([], 2)
    values.put("long", "x" * 10_000)
    history = concoord.history(values)
    long, failed, put = history
    assert (put.kind, put.class_name, put.name) == ("call", "notebook.Notebook", "basic")
    assert (put.method, put.args[:2], put.status) == ("put", ("a", (1, b"x")), "returned")
    assert (put.caller.token, put.caller.session) == (None, session.number)
    assert (failed.status, type(failed.value)) == ("raised", TypeError)
    assert (long.cut, put.cut) == (True, False)
    assert history.complete_since <= put.time
    assert start <= put.time <= long.time <= datetime.now(UTC)
    for selected, expected in [
        (concoord.history(values, after=put.position), [failed, long]),
        (concoord.history(values, since=timedelta(hours=1), limit=2), [long, failed]),
        (concoord.history(values, until=put.time), []),
        (session.history("Notebook", "basic"), [long, failed, put]),
    ]:
        assert [it.position for it in selected] == [it.position for it in expected]


def test_pages_are_joined_for_threads_and_asyncio(address: str, session) -> None:
    fill(address, "pages", range(2100))
    assert [it.args[0] for it in session.history(Notebook, "pages")] == [*range(2100)][::-1]

    async def follow() -> list[int]:
        values = concoord.aio.proxy_for(Notebook)(session=session, name="pages")
        keys = []
        async for record in concoord.history(values, follow=True, limit=2101):
            keys.append(record.args[0])
            if len(keys) == 2100:
                await values.put(2100, "")
        return keys

    assert asyncio.run(follow()) == [*range(2101)]


def test_mistakes_are_explained(address: str, session) -> None:
    with pytest.raises(RefusedError, match="no class"):
        next(session.history("Other"))
    for options in {"after": "7"}, {"limit": -1}, {"follow": True, "until": timedelta(0)}:
        with pytest.raises(ValueError, match=next(iter(options))):
            session.history(**options)
    with pytest.raises(TypeError, match="since"):
        session.history(since=[3600])
    with pytest.raises(RefusedError, match="invalid"):
        session._client.call("__concoordhistory__", 1)
    assert "1h30m" in run(address, "objects", "history", "--since", "soon", code=2).stderr
    assert "No records" in run(address, "objects", "history", "removed.Class").stderr
    assert "256KiB" in run(address, "replica", "--history", "1000", code=2).stderr


def test_reader_sees_only_objects_for_which_it_is_admin(address: str, tmp_path: Path) -> None:
    web = limited(address, tmp_path, "web", "--call=*")
    auditor = limited(address, tmp_path, "auditor", "--admin=Counter/eu-*", "--read=*")
    with contextlib.closing(web), contextlib.closing(auditor):
        for name in "eu-1", "us-1", "eu-2":
            Counter(session=web, name=name).increment()
        Map(session=web, name="eu-3").put(1, 2)
        for history in auditor.history(), auditor.history(Counter), auditor.history(token="web"):
            assert [(it.name, it.caller.token) for it in history] == [
                ("eu-2", "web"),
                ("eu-1", "web"),
            ]
        assert list(auditor.history(token="other")) == []
        for history in auditor.history(Counter, "us-1"), web.history(), web.history(Map, "eu-3"):
            with pytest.raises(AccessDeniedError, match="admin"):
                next(history)


def test_table_has_local_times_and_escapes_text(address: str, session) -> None:
    Notebooks(session=session, name="a\n\x1b[2J").put("\x1b]0;x\a\u202e", [1.5, None])
    head, row = table(address, "Notebook", "--limit", "1")
    assert head == ["TIME (XYZ)", "TOKEN", "CLIENT (SESSION)", "OBJECT", "CALL", "OUTCOME"]
    assert all(cell.isascii() and cell.isprintable() for cell in row[3:])
    assert re.fullmatch(r"put\('.*x.*', \[1\.5, None\]\)", row[4])
    time_shown = datetime.fromisoformat(f"{row[0]}+02:00")
    assert time_shown == next(session.history(Notebook)).time


def test_one_command_tells_who_held_a_lock_and_how_that_ended(address: str, session) -> None:
    holder = concoord.Session(address)
    Lock(session=holder, name="deploy").acquire()
    number, other = holder.number, Lock(session=session, name="deploy")
    for _ in range(15):
        assert not other.acquire(blocking=False)
    time.sleep(0.002)
    moment = datetime.now(UTC).isoformat()
    for _ in range(15):
        assert not other.acquire(blocking=False)
    holder.close()
    for _ in range(3):
        other.acquire()
        other.release()
    _, first, *between, end, last = table(address, "Lock", "deploy", "--at", moment)
    for row, ending in (first, number), (end, number), (last, session.number):
        assert row[2].endswith(f"({ending})")
    assert all(row[4].startswith("acquired, fencing token") for row in (first, last))
    assert end[3:] == ["end of session", "closed"]
    refused = ["acquire(…)", "False"]
    assert [row[3:] for row in between[:31]] == [refused] * 15 + [[]] + [refused] * 15


def test_gateway_pages_follows_and_matches_its_schema(address: str, session) -> None:
    fill(address, "http", range(150))
    Tens(session=session, name="http").increment()
    with gateway(address, "--admin=http") as api:
        check_gateway(api)


@contextlib.contextmanager
def gateway(address: str, right: str) -> Iterator[Api]:
    command = [*CONCOORD, "gateway", "-b", address, "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield Api(process.stdout.readline().split()[-1], token("http", right))
        finally:
            process.kill()


def check_gateway(api: Api) -> None:
    def keys(page: dict) -> list[int]:
        return [it["arguments"]["args"][0] for it in page["records"]]

    first = api.ask("GET", "history?class=Notebook&name=http&since=2d")
    second = api.ask("GET", f"history?class=Notebook&before={first['next']}")
    assert (keys(first) + keys(second), second["next"]) == ([*range(150)][::-1], None)
    assert keys(api.ask("GET", f"history?position={first['records'][3]['position']}")) == [146]
    api.ask("POST", "call/Notebook/put?name=http", [150, ""])
    new = api.ask("GET", f"history?after={first['latest']}")
    assert (keys(new), new["next"], new["lost"]) == ([150], new["latest"], False)
    everything = api.ask("GET", "history?limit=2")
    assert [it["method"] for it in everything["records"]] == ["put", "increment"]
    reference = {"$ref": "#/components/schemas/concoord.HistoryPage"}
    jsonschema.validate(everything, {**api.ask("GET", "openapi.json"), **reference})
    for query in "limit=0", "since=soon", "after=7", "position=1.0&after=0.0", "other=1":
        assert api.ask("GET", f"history?{query}") == "400 bad-request"
    assert api.ask("GET", "history?class=Notebook&name=other") == "403 missing-right"
    assert api.ask("GET", "history?class=Other") == "404 not-found"


@pytest.mark.long
def test_kill_loses_and_repeats_nothing_on_either_side_of_a_checkpoint(tmp_path: Path) -> None:
    with Cluster(1, [TenCounter, Notebook], durable=True) as cluster:
        (replica,) = cluster.replicas
        for first in 0, 1000:
            fill(cluster.address, "kept", range(first, first + 500))
            run(cluster.address, "snapshot", "save", str(tmp_path / f"backup{first}"))
            fill(cluster.address, "kept", range(first + 500, first + 1000))
            with Tens(cluster.address) as tens:
                tens.increment()
            before = shown(cluster.address, "--since", "1h")
            replica.restart()
            assert shown(cluster.address, "--since", "1h") == before
        assert [it["arguments"]["args"][0] for it in before if it["name"]] == [*range(2000)]
        assert metric(replica.address, "failures_total") == 0
        # A rebuilt replica may belong to another cluster.
        replica.kill()
        subprocess.run([*CONCOORD, "rebuild", "--data-dir", replica._data], check=True)
        assert [it.parent.name for it in replica._data.rglob("history-*")] == ["damaged-1"]


@pytest.mark.long
def test_following_survives_the_death_of_each_leader() -> None:
    with Cluster(3, TenCounter, durable=True) as cluster, ThreadPoolExecutor() as threads:
        session = concoord.Session(cluster.address)
        command = [*CONCOORD, "objects", "history", "-f", "--since=1h", "--json"]
        words = [*command, "-b", cluster.address]
        with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as program:
            try:
                followed = threads.submit(list, session.history(follow=True, limit=120))
                for key in range(60):
                    Tens(session=session).increment()
                    Map(session=session, name=str(key)).put(key, "")
                    if key % 20 == 10:
                        cluster.leader.restart()
                records = followed.result(30)
                lines = [json.loads(program.stdout.readline()) for _ in records]
            finally:
                program.kill()
                session.close()
        assert [it.method for it in records] == ["increment", "put"] * 60
        assert [it.name for it in records[1::2]] == [*map(str, range(60))]
        assert [it["position"] for it in lines] == [it.position for it in records]


def test_all_readers_find_the_replica_with_the_longest_history(cluster) -> None:
    cluster.start(COUNTER, 1, "--history", "0")
    with Counter(cluster.bootstrap) as counter:
        with pytest.raises(NoHistoryError, match="--history 0"):
            next(concoord.history(counter))
        assert "--history 0" in run(cluster.bootstrap, "objects", "history", code=8).stderr
        assert "\nhistory: off\n" in run(cluster.bootstrap, "status").stdout
        for _ in range(2):
            cluster.start(COUNTER)
            counter.increment()
    status = run(cluster.bootstrap, "status").stdout
    assert re.search(r"\nhistory: complete since .* of 16.0 MiB; off at 1 of 3 replicas\n", status)
    kept = json.loads(run(cluster.bootstrap, "status", "--json").stdout)["history"]
    assert [kept[it] and kept[it]["limit"] for it in cluster.addresses] == [None, *[16 << 20] * 2]
    done = run(cluster.addresses[0], "objects", "history", "Counter", "")
    assert done.stdout.count("increment(") == 2
    assert f"history of {cluster.addresses[1]} is complete since" in done.stderr
    check_longest(cluster.addresses[0], cluster.addresses[1], 2)


@pytest.mark.long
def test_short_history_of_the_leader_is_completed_by_another_replica(cluster) -> None:
    cluster.start(COUNTER, 1, "--history", "256KiB")
    cluster.start(COUNTER, 2)
    with Counter(cluster.bootstrap) as counter:
        counter.increment()
        fill(cluster.bootstrap, "many" * 40, range(2000), cls=Map)
        counter.increment()
    assert len(shown(cluster.bootstrap, "Map", "--since=1h")) == 2000
    assert len(shown(cluster.bootstrap, "Map", "--limit=1900")) == 1900
    check_longest(cluster.bootstrap, cluster.addresses[1], 2)


def check_longest(address: str, longest: str, count: int) -> None:
    async def read(session: concoord.Session) -> list[str]:
        return [it.method async for it in session.history(Counter, follow=True, limit=count)]

    with contextlib.closing(concoord.Session(address)) as session:
        assert [it.method for it in session.history(Counter)] == ["increment"] * count
        assert asyncio.run(read(session)) == ["increment"] * count
    with gateway(address, "--admin=*") as api:
        page = api.ask("GET", "history?class=Counter")
    assert (len(page["records"]), page["replica"]) == (count, longest)


@pytest.mark.long_after(1)
@pytest.mark.parametrize("durable", [False, True])
def test_history_stays_within_its_limit_and_says_what_is_lost(durable: bool) -> None:
    limit = 256 << 10
    with Cluster(1, Notebook, durable=durable, options=["--history", "256KiB"]) as cluster:
        (replica,) = cluster.replicas
        values = Notebooks(cluster.address, name="many")
        values.put(-1, "")
        (oldest,) = concoord.history(values)
        # Each record has more than 200 bytes.
        for first in range(0, 10 * limit // 200, 1500):
            fill(cluster.address, "many", range(first, first + 1500), "x" * 150)
            assert next(concoord.history(values, limit=1)).args[0] == first + 1499
            on_disk = sum(it.stat().st_size for it in replica._data.glob("history-*/*"))
            assert (on_disk > 0) == durable
            assert on_disk <= metric(replica.address, "bytes") <= limit
        history = concoord.history(values, after=oldest.position)
        with pytest.raises(HistoryLostError):
            next(history)
        keys = [it.args[0] for it in history]
        assert keys == [*range(first + 1500 - len(keys), first + 1500)]
        assert len(keys) > 500
        assert history.complete_since > oldest.time
        values.close()


def test_command_warns_of_a_gap_among_the_records_around_a_time() -> None:
    with Cluster(1, Notebook, durable=True, options=["--history", "1MiB"]) as cluster:
        fill(cluster.address, "many", range(1000), "x" * 150)
        words = "objects", "history", "Notebook", "--at=0s", "--limit=1000"
        assert "gap" not in run(cluster.address, *words).stderr
        (replica,) = cluster.replicas
        next(replica._data.glob("history-*/2")).write_bytes(b"")
        assert "may be missing" in run(cluster.address, *words).stderr


def test_history_gives_way_when_the_disk_fills(cluster, tmp_path: Path) -> None:
    require("root")
    script = 'mount -t tmpfs -o size=160m small "$0" && exec "$@"'
    words = [
        "replica",
        "-o",
        "notebook.Notebook",
        "-a",
        cluster.host,
        "--data-dir",
        tmp_path / "data",
    ]
    command = ["unshare", "--mount", "sh", "-c", script, tmp_path, *CONCOORD, *words]
    replica = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=CLASSES)
    cluster.replicas.append(replica)
    address = re.search(r"REPLICA-(\S+)", replica.stdout.readline())[1]
    disk = Path(f"/proc/{replica.pid}/root{tmp_path}")
    with contextlib.closing(concoord.Session(address)) as session:

        def kept(keys: range) -> list[int]:
            fill(address, "tight", keys, "x" * 100)
            return [it.args[0] for it in session.history(Notebook)][::-1]

        assert kept(range(1000)) == [*range(1000)]
        since = metric(address, "complete_since_timestamp_seconds")
        (disk / "filler").write_bytes(bytes(shutil.disk_usage(disk).free - (40 << 20)))
        time.sleep(max(0, since + 1 - time.time()))
        assert kept(range(1000, 2000))[0] > 1500
        assert list(disk.glob("data/history-*/*")) == []
        assert metric(address, "failures_total") > 0
        assert metric(address, "complete_since_timestamp_seconds") > since
        (disk / "filler").unlink()
        assert kept(range(2000, 3000))[-1000:] == [*range(2000, 3000)]


def test_stuck_worker_delays_only_the_first_query(shared, address: str, session) -> None:
    def methods(**options) -> tuple[list[str], datetime | None]:
        history = session.history(Lock, "stuck", **options)
        return [it.method for it in history], history.complete_until

    lock = Lock(session=session, name="stuck")
    lock.acquire()
    # A worker that has just started may still hold back this record.
    until(lambda: methods() == (["acquire"], None))
    with ThreadPoolExecutor() as pool, stopped_worker(shared):
        pool.submit(Tens(session=session, name="stuck").increment)
        while not metric(address, 'queue_length{queue="worker"}', "concoord"):
            time.sleep(0.01)
        lock.release()
        seen, complete_until = methods()
        assert (seen, complete_until is None) == (["acquire"], False)
        # Another replica may have given out this position.
        ahead = f"{metric(address, 'applied_index', 'concoord'):.0f}.0"
        with takes_less_than(2):
            assert methods(after=ahead) == ([], complete_until)
        assert "wait for a slow method" in run(address, "objects", "history").stderr
    assert methods() == (["release", "acquire"], None)


@contextlib.contextmanager
def stopped_worker(cluster: Cluster) -> Iterator[None]:
    pid = cluster.replicas[0]._running().pid
    (worker,) = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    os.kill(int(worker), signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(int(worker), signal.SIGCONT)


def test_position_from_before_a_restore_is_reported_as_lost(cluster, tmp_path: Path) -> None:
    with Cluster(1) as old, Map(old.address, name="kept") as values:
        run(old.address, "snapshot", "save", str(tmp_path / "backup"))
        values.put("lost", "")
        (lost,) = concoord.history(values)
    cluster.restore(tmp_path / "backup", None, tmp_path)
    with Map(cluster.bootstrap, name="kept") as values:
        for key in range(20):
            values.put(key, "")
        history = concoord.history(values, after=lost.position)
        with pytest.raises(HistoryLostError):
            next(history)
        first, *rest = history
        assert [it.method for it in (first, *rest)] == ["put"] * 20
        assert list(concoord.history(values, after=first.position)) == rest


@pytest.mark.long
def test_renamed_class_keeps_its_history(cluster, tmp_path: Path) -> None:
    source = "import concoord\n@concoord.recorded\nclass {}:\n    def add(self, n):\n        pass\n"
    (tmp_path / "shop.py").write_text(source.format("Old"))
    cluster.start("shop.Old", folder=tmp_path)
    run(cluster.bootstrap, "call", "add", "[1]")
    (tmp_path / "shop.py").write_text(source.format("Newer"))
    words = "upgrade", "--rename", "shop.Old=shop.Newer", "-b", cluster.bootstrap
    assert cluster.run(*words, folder=tmp_path).returncode == 0
    run(cluster.bootstrap, "call", "add", "[2]")
    for name in "Old", "Newer", "shop.Old":
        records = shown(cluster.bootstrap, name, "")
        assert [(it["class"], *it["arguments"]["args"]) for it in records] == [
            ("shop.Newer", 1),
            ("shop.Newer", 2),
        ]
