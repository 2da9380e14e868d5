"""Moves a cluster under load from release 2.3 to this build and back, one replica at a time.

A client of each release makes calls whose results depend on the order of sets, random numbers,
time, timers and fencing tokens. Each also runs loads of the soak test. Meanwhile:

1. Two of three replicas move to this build. One of each release needs a snapshot from the other.
2. Both return to the old release.
3. All three move to this build, and the cluster version is raised. Idle records keep their bytes.
4. The old release refuses a data folder, and changes none of its records.

In each step every load must advance, and the digests, logs and metrics of all replicas must agree.
A further test plants a fault in one replica, which this comparison must find.
"""

import contextlib
import shutil
import signal
import sqlite3
import tempfile
from pathlib import Path

import pytest
from bookkeeping import Account
from long.released.rollout import Rollout
from released.readings import DAY, VERSION
from support.cluster import PATIENCE_SECONDS

import concoord

# The time includes the build of the old release.
pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]


@pytest.fixture
def rollout(tmp_path, monkeypatch):
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "key"))
    rollout = Rollout(tmp_path, "2.3")
    with rollout.cluster:
        rollout.begin()
        yield rollout


@pytest.fixture
def cluster(rollout):
    return rollout.cluster


def test_cluster_moves_here_and_back_and_raises_its_version_without_a_rewrite(rollout, cluster):
    create_idle_objects(cluster.bootstrap)
    move_here_and_back(rollout)
    with rollout.step("forward"):
        rollout.replace(2, "new")
    with rollout.step("forward"):
        cluster.stop(1)
        before = records_in(cluster.folder / "1")
        rollout.serve(1, "new")
    with rollout.step("the last replica"):
        rollout.raise_version(0)
    with rollout.step("2.3 refuses the data folder"):
        cluster.kill(1)
        after = records_in(cluster.folder / "1")
        check_refusal(rollout, 1, f"the cluster uses protocol version {VERSION}")
    with rollout.step("snapshot of the new version"):
        rollout.lag(2)
    rollout.check_results()

    assert before - after, "no checkpoint has saved the changes of the load"
    for kind in "account", "entry", "job", "key":
        idle = {record for record in before if f"idle {kind}" in repr(record)}
        assert idle, kind
        assert idle <= after, kind


def move_here_and_back(rollout: Rollout) -> None:
    """Replica 2 keeps the old release, so the cluster keeps its version."""
    with rollout.step("start"):
        pass
    with rollout.step("forward"):
        rollout.replace(0, "new")
    with rollout.step("snapshot from the old release"):
        rollout.lag(0)
    with rollout.step("forward after a crash"):
        rollout.replace(1, "new", signal.SIGKILL)
    with rollout.step("snapshot from this build"):
        rollout.lag(2)
    # The old release reads a backup of this build, and then its data folders.
    rollout.cluster.output("snapshot", "show", "backup-0", program=rollout.programs["old"])
    with rollout.step("back"):
        rollout.replace(0, "old")
    with rollout.step("back after a crash"):
        rollout.replace(1, "old", signal.SIGKILL)


def check_refusal(rollout: Rollout, n: int, message: str) -> None:
    """The old release refuses the folder of a stopped replica, and this build continues with it."""
    cluster = rollout.cluster
    records, snapshots = records_in(cluster.folder / str(n)), rollout.snapshots_sent_to(n)
    refused = cluster.launch(n, "replica", "-b", cluster.bootstrap, program=rollout.programs["old"])
    assert refused.wait(PATIENCE_SECONDS) != 0
    assert message in cluster.log(n), cluster.logs()
    assert records_in(cluster.folder / str(n)) == records
    rollout.serve(n, "new")
    assert rollout.snapshots_sent_to(n) == snapshots


def create_idle_objects(address: str) -> None:
    """Store hosted and built-in state that no load touches."""
    with contextlib.closing(concoord.Session(address)) as session:
        concoord.proxy_for(Account)(session=session, name="idle account").add(1)
        concoord.proxy.Map(session=session, name="idle").put("idle entry", 1)
        concoord.proxy.Jobs(session=session, name="idle").start("task", id="idle job", delay=DAY)
        concoord.proxy.Keyspace(session=session, name="etcd").put("idle key", "value")


def records_in(data: Path) -> set[tuple]:
    """Return the rows of a stopped replica's store. Each has the index of its last write."""
    # SQLite would change the files.
    with tempfile.TemporaryDirectory() as copy:
        store = min(shutil.copy(file, copy) for file in data.glob("store-*"))
        with contextlib.closing(sqlite3.connect(store)) as database:
            return set(database.execute("SELECT tab, key, version, value FROM records"))


def test_sql_reads_from_replicas_of_both_releases(rollout, cluster):
    create_idle_objects(cluster.bootstrap)
    rollout.replace(0, "new")
    for address in cluster.addresses[:2]:
        with concoord.Session(address) as db:
            query = "SELECT count(*) FROM Account WHERE object_name = 'idle account'"
            assert db.sql(query).fetchall() == [(1,)]


def test_class_upgrade_is_refused_between_releases(rollout, cluster):
    rollout.replace(0, "new")
    # Each member has applied the entry with the versions of the new one.
    cluster.until(lambda: f"1-{VERSION}" in cluster.ask("members"))
    cluster.compare()
    refused = rollout.upgrade_class()
    assert refused.returncode == 8
    assert "finish the release upgrade first" in refused.stderr


OTHER_RANDOM_NUMBERS = """
import functools, hashlib
hashlib.blake2b = functools.partial(hashlib.blake2b, person=b"planted")
"""


def test_planted_divergence_is_found(rollout, cluster):
    with rollout.step("start"):
        pass
    (site := cluster.folder / "site").mkdir()
    (site / "sitecustomize.py").write_text(OTHER_RANDOM_NUMBERS)
    cluster.environment["PYTHONPATH"] = str(site)
    # A diverged replica closes its connections, so its backup may fail before the comparison.
    with pytest.raises(AssertionError, match=r"diverged|broke"), rollout.step("forward"):
        rollout.replace(0, "new")
    cluster.until(lambda: "objects diverged" in cluster.log(0))
