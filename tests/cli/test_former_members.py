"""A replica that has lost its data creates no cluster while a former member may have that data."""

from __future__ import annotations

import re
import shlex
import shutil
import signal
from pathlib import Path

import pytest
from support.cluster import DURABLE, NEVER_ALONE, Cluster

pytestmark = pytest.mark.cluster

COUNTER = "-oconcoord.object.counter.Counter"
WAITING = "waiting for the former members"


def start_first(cluster: Cluster, *options: str) -> None:
    """Start replica 0 without `-b`, and wait until it serves."""
    assert "connected" in cluster.line_of(cluster.launch(0, "replica", *options))


def start_two(cluster: Cluster) -> None:
    """Start two replicas as the tutorial does, and count to 2."""
    start_first(cluster, COUNTER)
    second = cluster.launch(1, "replica", COUNTER, "-b", cluster.addresses[0])
    assert "connected" in cluster.line_of(second)
    assert [count(cluster, 0), count(cluster, 1)] == [1, 2]


def count(cluster: Cluster, through: int) -> int:
    return int(cluster.output("call", "increment_and_get", "-b", cluster.addresses[through]))


def await_line(cluster: Cluster, n: int, part: str) -> str:
    return cluster.until(lambda: re.findall(f".*{part}.*", cluster.log(n)))[-1]


def start_afresh(cluster: Cluster, advice: str) -> None:
    """Delete what a line of the log names."""
    cluster.kill(0)
    names = shlex.split(advice.partition("On this one, delete ")[2])[::2]
    for path in map(Path, names):
        assert path.is_relative_to(cluster.folder)
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    start_first(cluster, COUNTER)
    assert count(cluster, 0) == 1


def test_first_replica_waits_for_a_stalled_member(tmp_path: Path) -> None:
    with Cluster(tmp_path, size=2) as cluster:
        start_two(cluster)
        cluster.replicas[1].send_signal(signal.SIGSTOP)
        cluster.kill(0)
        first = cluster.launch(0, "replica", COUNTER)
        assert f"{cluster.addresses[1]} does not answer" in await_line(cluster, 0, WAITING)
        cluster.replicas[1].send_signal(signal.SIGCONT)
        assert "connected" in cluster.line_of(first)
        assert count(cluster, 0) == 3
        assert cluster.log(0).count("NEW CLUSTER") == 1


def test_first_replica_with_another_class_stops_if_its_cluster_connects(tmp_path: Path) -> None:
    with Cluster(tmp_path, NEVER_ALONE, size=2) as cluster:
        start_two(cluster)

        def is_refused() -> bool:
            cluster.kill(0)
            # On a busy host, the member may connect too late.
            first = cluster.launch(0, "replica", "-oconcoord.object.lock.Lock")
            return not first.stdout.readline()

        cluster.until(is_refused)
        assert f"the cluster of {cluster.addresses[1]} still runs" in cluster.log(0)


@pytest.mark.long
def test_same_commands_start_a_new_cluster_in_memory_after_all_were_killed(tmp_path: Path) -> None:
    with Cluster(tmp_path, size=2) as cluster:
        for _ in range(2):
            start_two(cluster)
            cluster.kill(1)
            cluster.kill(0)
        start_two(cluster)
        cluster.replicas[1].send_signal(signal.SIGSTOP)
        cluster.kill(0)
        cluster.kill(1)
        # The address of the former member answers for a cluster with another key.
        other = cluster.launch(1, "replica", COUNTER, "--key=other")
        assert "connected" in cluster.line_of(other)
        start_first(cluster, COUNTER)
        assert count(cluster, 0) == 1


@pytest.mark.parametrize("has_data", [True, False])
def test_replica_names_the_stopped_member_and_the_way_to_start_afresh(
    tmp_path: Path, has_data: bool
) -> None:
    with Cluster(tmp_path, DURABLE, NEVER_ALONE, size=2) as cluster:
        start_two(cluster)
        cluster.kill(0)
        cluster.kill(1)
        if not has_data:
            shutil.rmtree(tmp_path / "0")
        cluster.launch(0, "replica", COUNTER)
        advice = await_line(cluster, 0, "start afresh")
        assert cluster.addresses[1] in advice
        assert "on each replica" in advice
        start_afresh(cluster, advice)


def test_other_class_starts_at_the_address_of_a_former_member(tmp_path: Path) -> None:
    with Cluster(tmp_path, DURABLE, NEVER_ALONE, size=2) as cluster:
        start_two(cluster)
        cluster.kill(0)
        cluster.kill(1)
        shutil.rmtree(tmp_path / "0")
        start_first(cluster, "-oconcoord.object.lock.Lock")


@pytest.mark.long
def test_two_new_hosts_wait_for_the_third_one_with_the_data(tmp_path: Path) -> None:
    with Cluster(tmp_path, DURABLE, NEVER_ALONE, COUNTER, size=3) as cluster:
        cluster.serve(range(3))
        assert [count(cluster, 2), count(cluster, 2)] == [1, 2]
        for n in range(3):
            cluster.kill(n)
        for folder in "0", "1", "key.members":
            shutil.rmtree(tmp_path / folder)
        for n in range(2):
            cluster.launch(n, "replica", "-b", cluster.bootstrap)
        # The second reminder comes after ten seconds.
        missing = f"to found one; {cluster.addresses[2]} does not answer"
        cluster.until(lambda: cluster.log(0).count(missing) >= 2)
        assert "NEW CLUSTER" not in cluster.log(0).partition(missing)[2]

        cluster.launch(2, "replica", "-b", cluster.bootstrap)
        solo = "force-solo", "--yes", "-b", cluster.addresses[2]
        cluster.until(lambda: cluster.run(*solo).returncode == 0)
        assert "connected" in cluster.line_of(cluster.replicas[0])
        assert count(cluster, 0) == 3
