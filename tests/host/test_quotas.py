"""A cluster refuses data beyond its quotas, and takes it again when there is room."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import re
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from hoard import Hoard
from support.cluster import DURABLE, NEVER_ALONE, THIS_BUILD, Cluster
from support.dev import Api
from support.paths import CLASSES
from support.stopwatch import takes_less_than

import concoord
from concoord.exception import QuotaError, RefusedError
from concoord.proxy import AtomicReference, Counter, Jobs, Lock, Map, Queue
from concoord.proxy.schedule import Schedule

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


MIB = 1 << 20
BLOB = bytes(50_000)
HoardProxy = concoord.proxy_for(Hoard)


class Limited(Cluster):
    """Replicas that host `Hoard`, and a session of a client."""

    def begin(self, count: int, *options: str) -> None:
        del self.addresses[count:]
        self.serve(range(count), "-ohoard.Hoard", *options)
        self.connect()

    def connect(self) -> None:
        self.session = self.enter_context(contextlib.closing(concoord.Session(self.bootstrap)))

    def restart(self, *options: str) -> None:
        super().restart(*options)
        self.connect()

    def quota(self, *options: str) -> dict[str, Any]:
        return json.loads(self.output("quota", "--json", "-b", self.bootstrap, *options))

    def hoard(self, name: object) -> Any:
        return HoardProxy(session=self.session, name=str(name))

    def store_bytes(self) -> int:
        files = [*(self.folder / "0").glob("store-*"), *(self.folder / "0").glob("store-*/*")]
        # SQLite reuses its write-ahead log, whose size depends on the timing.
        return sum(file.stat().st_size for file in files if not file.name.endswith("wal"))


@pytest.fixture
def replicas(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Limited]:
    with Limited(tmp_path, DURABLE, NEVER_ALONE, size=3) as replicas:
        replicas.environment["PYTHONPATH"] = str(CLASSES)
        monkeypatch.setenv("CONCOORD_KEY_FILE", str(replicas.folder / "key"))
        replicas.output("key", "show")
        yield replicas


def fill(write: Callable[[int], object], most: int = 1000) -> tuple[int, str]:
    """Write until that is refused. Return how often it was not, and the message."""
    for number in range(most):
        try:
            write(number)
        except QuotaError as error:
            return number, str(error)
    pytest.fail(f"{most} calls were not refused")


def works(call: Callable[[], object]) -> bool:
    try:
        call()
    except QuotaError:
        return False
    return True


def test_full_cluster_refuses_additions_and_serves_everything_else(replicas: Limited) -> None:
    replicas.begin(1, "--quota", "4MiB")
    session = replicas.session
    values, jobs, hits = Map(session=session), Queue(session=session), Counter(session=session)
    jobs.put("job")
    hits.increment()
    values.put("short-lived", 1, ttl=3)
    count, message = fill(lambda number: values.put(number, BLOB))
    assert 4 * MIB <= (count + 1) * len(BLOB) < 8 * MIB
    assert re.fullmatch(
        r"the cluster stores \d\.\d MiB, and its quota is 4\.0 MiB: "
        r"delete data, or raise the quota with `concoord quota --quota SIZE`",
        message,
    )
    assert issubclass(QuotaError, RefusedError)
    assert count not in values
    assert not works(lambda: jobs.put("another"))
    assert not works(Counter(session=session, name="new").increment)

    assert (values[0], jobs.get(), hits.increment_and_get()) == (BLOB, "job", 2)
    with Lock(session=session, name="new"):
        replicas.until(lambda: "short-lived" not in values)

    assert replicas.status()["quotas"]["refusing"] != "nothing"
    line = replicas.ask("status").splitlines()[2]
    assert re.match(r"OVER QUOTA  stored \d\.\d MiB of 4\.0 MiB, memory ", line)
    metrics = replicas.metrics(0)
    assert metrics['concoord_quota_bytes{quota="stored"}'] == 4 * MIB
    assert metrics['concoord_quota_used_bytes{quota="stored"}'] > 4 * MIB
    assert metrics["concoord_quota_refusing"] > 0
    assert metrics["concoord_store_records"] > count
    refused = replicas.run("call", "put", "[1, 2]", "--class", "Map", "-b", replicas.bootstrap)
    assert (refused.returncode, "QuotaError" in refused.stderr) == (8, True)

    # A refused request keeps its idempotency key.
    token = replicas.output("key", "client", "web", "--call", "*").strip()
    gateway = Api(f"http://{replicas.gateway()}", token)
    assert gateway.ask("POST", "call/Queue/put", ["job"], Idempotency_Key="k") == "507 full"
    values.clear()
    replicas.until(lambda: works(lambda: values.put(0, BLOB)))
    assert gateway.ask("POST", "call/Queue/put", ["job"], Idempotency_Key="k") is None
    assert jobs.qsize() == 1
    replicas.until(lambda: "within its quotas again" in replicas.log(0))


@pytest.mark.long
def test_hosted_objects_are_not_created_and_then_not_written(replicas: Limited) -> None:
    replicas.begin(3)
    for name in range(20):
        replicas.hoard(name).add(BLOB)
    replicas.quota("--quota", str(18 * len(BLOB)))
    replicas.until(lambda: replicas.quota()["refusing"] == "additions")
    assert not works(lambda: replicas.hoard("new").add(1))
    assert not works(lambda: HoardProxy(session=replicas.session, name="new", items=[1]).count())
    assert HoardProxy(session=replicas.session, name="0", items=[1, 2]).count() == 1
    assert replicas.hoard("new").count() == 0
    assert '"new"' not in replicas.ask("objects", "--json")

    count, _ = fill(lambda number: replicas.hoard(number % 20).add(BLOB))
    assert count >= 3
    assert replicas.quota()["refusing"] == "writes"
    assert not works(replicas.hoard(0).clear)
    assert replicas.hoard(0).count() > 1

    for name in range(10):
        replicas.hoard(name).__concoordinit__()
        replicas.ask("objects", "remove", "Hoard", str(10 + name))
    replicas.until(lambda: works(lambda: replicas.hoard("new").add(1)))
    replicas.compare()


@pytest.mark.long
def test_memory_quota_counts_what_stays_in_memory(replicas: Limited) -> None:
    replicas.begin(1, "--memory-quota", "8MiB")
    for name in range(200):
        replicas.hoard(name).add(BLOB)
    values = Map(session=replicas.session)
    count, message = fill(lambda n: values.update(dict.fromkeys(range(500 * n, 500 * n + 500))))
    assert 10_000 < 500 * count < 30_000, "the small hosted objects are on disk"
    assert "the memory quota is 8.0 MiB" in message
    assert "`concoord quota --memory-quota SIZE`" in message
    values.clear()
    replicas.until(lambda: works(lambda: values.put(0, 0)))
    count, message = fill(lambda _: replicas.hoard("large").add(os.urandom(50_000)))
    assert "the memory quota is 8.0 MiB" in message


def test_memory_quota_counts_all_objects_without_a_data_folder(cluster: Any) -> None:
    cluster.start("hoard.Hoard", 1, "--memory-quota", "2MiB")
    with contextlib.closing(concoord.Session(cluster.bootstrap)) as session:
        count, message = fill(lambda n: HoardProxy(session=session, name=str(n)).add(BLOB))
    assert count * len(BLOB) > 1.9 * MIB
    assert "the memory quota is 2.0 MiB" in message


def test_replica_without_a_data_folder_does_not_push_a_cluster_over_its_quota(replicas) -> None:
    replicas.begin(1, "--memory-quota", "2MiB")
    for name in range(60):
        replicas.hoard(name).add(BLOB)
    replicas.until(lambda: replicas.quota()["stored"]["used"] > 2 * MIB)
    joined = replicas.run("replica", "--in-memory", "-a", replicas.host, "-b", replicas.bootstrap)
    assert joined.returncode
    assert "start the replica with -w" in joined.stderr
    replicas.hoard("new").add(1)


def test_overwriting_is_not_refused_because_an_idle_object_is_large(replicas: Limited) -> None:
    replicas.begin(1, "--memory-quota", "40MiB")
    replicas.hoard("large").add(bytes(2 * MIB))
    replicas.ask("snapshot", "save", "first")
    replicas.hoard("small").add(1)
    replicas.ask("snapshot", "save", "second")
    for _ in range(20):
        replicas.hoard("small").ignore(bytes(3 * MIB))


def test_above_the_quota_arguments_count_until_they_are_measured(replicas: Limited) -> None:
    replicas.begin(1, "--memory-quota", "22MiB")
    replicas.hoard("small").add(1)
    replicas.hoard("large").add(bytes(2 * MIB))
    replicas.until(lambda: replicas.quota()["refusing"] == "additions")
    replicas.restart()
    fill(lambda _: replicas.hoard("small").ignore(bytes(MIB)), most=50)
    replicas.until(lambda: works(lambda: replicas.hoard("large").clear()))


def test_data_that_a_method_generates_is_measured(replicas: Limited) -> None:
    replicas.begin(1, "--quota", "8MiB")
    fill(lambda _: replicas.hoard(0).generate(100_000), most=1500)


def test_schedule_continues_after_a_refusal(replicas: Limited) -> None:
    replicas.begin(1, "-oconcoord.object.schedule.Schedule")
    schedule = Schedule(session=replicas.session, every=0.1)
    run = schedule.take()
    replicas.hoard(0).add(BLOB)
    replicas.quota("--quota", "10kB")
    replicas.until(lambda: replicas.quota()["refusing"] == "writes")
    assert not works(run.complete)
    replicas.quota("--quota", "1GiB")
    assert schedule.take(timeout=60).due > run.due


@pytest.mark.long
def test_refusal_survives_failover_and_restart_until_data_is_deleted(replicas: Limited) -> None:
    replicas.begin(3, "--quota", "2MiB")
    values = Map(session=replicas.session)
    count, _ = fill(lambda number: values.put(number, BLOB))
    leader = replicas.addresses.index(replicas.status()["leader"])
    replicas.kill(leader)
    assert not any(works(lambda: values.put(-1, 0)) for _ in range(100))
    replicas.serve([leader])
    replicas.compare()

    replicas.restart("--quota", "1GiB")
    values = Map(session=replicas.session)
    assert not works(lambda: values.put(-1, 0))
    assert len(values) == count
    warning = "--quota has no effect, since the cluster has a quota of 2.0 MiB"
    replicas.until(lambda: warning in replicas.log(0))
    for number in range(10, count):
        values.remove(number)
    with takes_less_than(5):
        replicas.until(lambda: works(lambda: values.put(-1, 0)))
    replicas.compare()


@pytest.mark.long
def test_full_cluster_without_calls_writes_nothing(replicas: Limited) -> None:
    replicas.begin(1, "--quota", "1MiB")
    fill(lambda number: Map(session=replicas.session).put(number, BLOB))
    replicas.session.close()

    def is_quiet() -> bool:
        before = replicas.metrics(0)["concoord_committed_index"]
        time.sleep(2)
        return replicas.metrics(0)["concoord_committed_index"] == before

    replicas.until(is_quiet)
    assert replicas.metrics(0)["concoord_quota_refusing"] != 0


@pytest.mark.long
def test_space_of_deleted_data_is_used_again(replicas: Limited) -> None:
    replicas.begin(1, "--quota", "8MiB")
    counts, sizes = [], []
    for round_number in range(4):
        values = Map(session=replicas.session, name=str(round_number))
        replicas.until(lambda values=values: works(lambda: values.put(-1, 0)))
        counts.append(fill(lambda number, values=values: values.put(number, BLOB))[0])
        values.clear()
        replicas.until(lambda: replicas.quota()["stored"]["used"] < MIB)
        sizes.append(replicas.store_bytes())
    assert min(counts) * len(BLOB) > 7 * MIB
    assert MIB < sizes[-1] < 1.5 * max(counts) * len(BLOB), (sizes, counts)


def test_operator_changes_quotas(replicas: Limited) -> None:
    replicas.begin(1, "--quota", "1MiB")
    values = Map(session=replicas.session)
    fill(lambda number: values.put(number, BLOB))
    before = replicas.quota()
    assert (
        0 < before["memory"]["quota"] <= os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGESIZE") / 3
    )

    replicas.environment["CONCOORD_FORCE_TLS"] = "1"
    for rights, code in ((["--call", "*", "--admin", "Map/*"], 8), (["--admin", "*"], 0)):
        token = replicas.folder / f"token-{code}"
        token.touch(0o600)
        token.write_text(replicas.output("key", "client", "web", *rights))
        command = ["quota", "-b", replicas.bootstrap, "--key", str(token)]
        assert re.search(r"stored +\S+ MiB +1\.0 MiB +\d{3}\n", replicas.output(*command))
        done = replicas.run(*command, "--quota", "1GiB")
        assert done.returncode == code, done.stderr
        assert works(lambda: values.put(-1, 0)) == (code == 0)
        assert ("admin *" in done.stderr) == (code == 8)
    after = replicas.quota()
    assert (after["stored"]["quota"], after["refusing"]) == (1 << 30, "nothing")
    assert after["memory"]["quota"] == before["memory"]["quota"]
    replicas.until(lambda: re.search(r'"event":"quota".*"--quota 1073741824"', replicas.log(0)))
    assert replicas.run("quota", "-b", replicas.bootstrap, "--quota", "0").returncode == 2

    replicas.quota("--memory-quota", "100kB")
    assert "memory quota" in fill(lambda _: values.put(-1, 0), 10_000)[1]


def test_restored_cluster_gets_quotas_of_its_own(replicas: Limited) -> None:
    replicas.begin(1, "--quota", "1MiB")
    count, _ = fill(lambda number: Map(session=replicas.session).put(number, BLOB))
    replicas.ask("snapshot", "save", "backup")
    replicas.session.close()
    replicas.kill(0)
    (replicas.folder / "0").rename(replicas.folder / "former")
    replicas.line_of(replicas.launch(0, "snapshot", "restore", "backup", "--memory-quota", "1GiB"))
    quotas = replicas.until(
        lambda: replicas.metrics(0).get("concoord_store_records") and replicas.quota()
    )
    assert quotas["stored"]["quota"] > 1.4 * quotas["stored"]["used"] > 1.4 * MIB
    assert quotas["memory"]["quota"] == 1 << 30
    with Map(replicas.bootstrap) as values:
        values.put(-1, BLOB)
        assert len(values) == count + 1


CAPPED = ("sh", "-c", 'ulimit -d 1048576 && exec "$@"', "sh", *THIS_BUILD)

WRITERS: dict[str, Callable[[Limited, int], object]] = {
    "large entries": lambda it, n: Map(session=it.session).put(n, bytes(MIB)),
    "tiny entries": lambda it, n: Map(session=it.session).update(
        dict.fromkeys(range(2000 * n, 2000 * n + 2000), n)
    ),
    "references": lambda it, n: AtomicReference(session=it.session, name=str(n)).set(bytes(MIB)),
    "large objects": lambda it, n: it.hoard(n).add(bytes(2 * MIB)),
    "small objects": lambda it, n: it.hoard(n).add(bytes(400_000)),
    "generated objects": lambda it, n: it.hoard(n % 4).generate(200_000),
    "one object": lambda it, n: it.hoard(0).add(*range(20_000 * n, 20_000 * n + 20_000)),
}


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.skipif(sys.platform != "linux", reason="needs a cap of the memory")
@pytest.mark.parametrize("is_durable", [True, False], ids=["durable", "in memory"])
@pytest.mark.parametrize("writer", WRITERS)
def test_endless_writer_is_refused_under_a_cap_of_one_gibibyte(
    replicas: Limited, writer: str, *, is_durable: bool
) -> None:
    replicas.program = CAPPED
    if is_durable:
        # Small hosted objects only take disk space, and a test must not fill half of that.
        disk = ["--quota", "1200MiB"] if writer == "small objects" else []
        replicas.begin(3, *disk)
    else:
        replicas.options = ()
        replicas.begin(3)
    assert replicas.quota()["memory"]["quota"] == (1 << 30) // 3
    Counter(session=replicas.session).increment()

    refused = 0
    for number in itertools.count():
        refused = 0 if works(lambda n=number: WRITERS[writer](replicas, n)) else refused + 1
        if refused == 200:
            break
    replicas.compare()
    statuses = [Path(f"/proc/{it.pid}/status").read_text() for it in replicas.replicas]
    peak = max(int(re.search(r"VmHWM:\s*(\d+)", it)[1]) >> 10 for it in statuses)
    sys.stdout.write(f"\n{writer}: {number - 199} calls, peak {peak} MiB, {replicas.quota()}")

    if is_durable:
        replicas.restart()
    else:
        replicas.kill(0)
        replicas.serve([0], "-ohoard.Hoard")
    # The leader may have estimated a large object as somewhat larger than it is.
    fill(
        lambda n: WRITERS[writer](replicas, number + n),
        50 if writer in {"one object", "generated objects"} else 1,
    )
    with Lock(session=replicas.session):
        assert Counter(session=replicas.session).increment_and_get() == 2
    assert (replicas.hoard(0).count() > 0) == ("object" in writer)
    replicas.compare()
    assert all(process.poll() is None for process in replicas.replicas)
    for n in range(3):
        assert not re.search("MemoryError|can't be saved|allocation", replicas.log(n))


def test_size_without_its_unit_gets_a_warning(tmp_path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start("concoord.object.map.Map", 1, "--memory-quota=512", "--cache=256")
        assert re.findall(r"mean (\d+)MiB", cluster.log(0)) in (["512", "256"], ["256", "512"])
        changed = cluster.run("quota", "--quota=50", "-b", cluster.bootstrap)
        assert "--quota is 50 bytes, so writes will be refused" in changed.stderr


def test_full_cluster_drains_its_queue(replicas: Limited) -> None:
    replicas.begin(1, "-oconcoord.object.jobs.Jobs")
    jobs = Jobs(session=replicas.session)
    task = jobs.task(lambda job, data: job.step("size", len, data) + job.wait_for("go"))
    done, cancelled = (task.start(bytes(2 * MIB)) for _ in range(2))
    replicas.quota("--quota", "1MiB")
    replicas.until(lambda: replicas.quota()["refusing"] == "writes")
    assert replicas.quota()["memory"]["used"] < 4 * MIB
    assert not works(lambda: task.start(b""))
    assert (cancelled.cancel(), done.signal("go", 1)) == (True, True)
    with jobs.worker():
        assert done.result(30) == 2 * MIB + 1
    assert (done.delete(), cancelled.delete()) == (True, True)
    replicas.until(lambda: works(lambda: task.start(b"")))
