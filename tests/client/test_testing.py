"""The clusters that users start in their tests."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
import textwrap
from typing import TYPE_CHECKING

import faulty
import pytest
from support.needs import require
from support.waiting import retried, until

from concoord import exception, proxy_for
from concoord.object.counter import Counter as LocalCounter
from concoord.proxy.counter import Counter
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path


def test_fixture_starts_a_cluster(concoord_cluster: Cluster) -> None:
    assert len(concoord_cluster.replicas) == 3
    with Counter(concoord_cluster.address) as counter:
        counter.increment()
        assert counter.getvalue() == 1


def test_killed_leader_can_be_restarted(concoord_cluster: Cluster) -> None:
    with Counter(concoord_cluster.address) as counter:
        counter.increment()
        killed = concoord_cluster.leader
        killed.kill()
        assert not killed.alive
        counter.increment()
        assert concoord_cluster.leader is not killed
        killed.restart()
        assert killed.alive
    with Counter(killed.address) as counter:
        assert counter.getvalue() == 2


def test_paused_leader_is_replaced() -> None:
    with Cluster(3, LocalCounter) as cluster, Counter(cluster.address) as counter:
        paused = cluster.leader
        paused.pause()
        counter.increment()
        paused.resume()
        assert counter.getvalue() == 1


def test_stopped_replica_leaves_the_cluster(concoord_cluster: Cluster) -> None:
    stopped = concoord_cluster.replicas[2]
    stopped.stop()
    assert not stopped.alive
    members = concoord_cluster.status(concoord_cluster.leader)["members"]
    assert stopped.address not in [member["address"] for member in members]


def test_durable_replica_has_its_state_after_a_restart() -> None:
    with Cluster(1, durable=True) as cluster:
        with Counter(cluster.address) as counter:
            counter.increment()
        cluster.replicas[0].restart()
        with Counter(cluster.address) as counter:
            assert counter.getvalue() == 1


def test_durable_cluster_has_its_state_after_a_restart_of_all_replicas(
    concoord_cluster_of: Callable[..., Cluster],
) -> None:
    cluster = concoord_cluster_of(LocalCounter, size=3, durable=True)
    with Counter(cluster.address) as counter:
        counter.increment()
        cluster.replicas[1].kill()
        cluster.restart()
        assert all(replica.alive for replica in cluster.replicas)
        counter.increment()
        assert counter.getvalue() == 2


@pytest.mark.long
def test_last_replica_waits_for_the_other_one_on_separate_hosts() -> None:
    options = ["--dead-timeout", "2"]
    for separate_hosts in [False, True]:
        with (
            Cluster(2, separate_hosts=separate_hosts, options=options) as cluster,
            Counter(cluster.address, timeout=5) as counter,
        ):
            counter.increment()
            cluster.leader.kill()
            if separate_hosts:
                with pytest.raises(exception.CallTimeoutError):
                    counter.getvalue()
            else:
                assert counter.getvalue() == 1


def test_read_only_method_that_changes_the_object_is_reported(
    concoord_cluster_of: Callable[..., Cluster],
) -> None:
    cluster = concoord_cluster_of(faulty.WronglyReadOnly, size=1)
    with proxy_for(faulty.WronglyReadOnly)(cluster.address) as proxy:
        assert proxy.get() == 0
        with pytest.raises(
            exception.NonDeterministicError, match=r"WronglyReadOnly\.increment is marked"
        ):
            proxy.increment()


def test_minority_cannot_serve_until_the_partition_heals(concoord_cluster: Cluster) -> None:
    require("root", "nft")
    isolated = concoord_cluster.leader
    index = concoord_cluster.replicas.index(isolated)
    concoord_cluster.partition([index], {0, 1, 2} - {index})
    with Counter(concoord_cluster.address) as counter:
        counter.increment()
    assert concoord_cluster.leader is not isolated
    with retried(lambda: Counter(isolated.address, timeout=0.5)) as alone:
        # The isolated replica has the value 0. On a busy host, the client may reach another.
        with contextlib.suppress(exception.CallTimeoutError):
            assert alone.getvalue() == 1
        concoord_cluster.heal()
    with Counter(isolated.address) as again:
        assert again.getvalue() == 1


def test_partition_without_root_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with Cluster(1) as cluster, pytest.raises(PermissionError, match="as root"):
        cluster.partition([0])


@pytest.mark.long
@pytest.mark.cluster
def test_replicas_can_import_what_the_test_imports(tmp_path: Path) -> None:
    (tmp_path / "till.py").write_text(
        textwrap.dedent("""
            class Till:
                def __init__(self):
                    self.coins = 0
                def put(self, coins):
                    self.coins += coins
                    return self.coins
        """)
    )
    test = tmp_path / "test_till.py"
    test.write_text(
        textwrap.dedent("""
            from concoord import proxy_for
            from concoord.testing import Cluster
            from till import Till
            def test_till():
                with Cluster(1, Till) as cluster, proxy_for(Till)(cluster.address) as till:
                    assert till.put(5) == 5
        """)
    )
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", test], cwd=tmp_path, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout


def test_error_says_why_a_replica_cannot_start() -> None:
    with pytest.raises(RuntimeError, match="exit code 4"), Cluster(1, "no.such.Thing"):
        pass


KILLED_TEST = """
import threading
from concoord.testing import Cluster
cluster = Cluster(1)
starter = threading.Thread(target=cluster.__enter__)
starter.start()
starter.join()
print(cluster.leader.address, flush=True)
threading.Event().wait()
"""


@pytest.mark.cluster
def test_replicas_outlive_their_thread_but_not_a_killed_test(tmp_path) -> None:
    command = [sys.executable, "-c", KILLED_TEST]
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as test:
        host, port = test.stdout.readline().split(":")

        def is_listening() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex((host, int(port))) == 0

        was_listening = is_listening()
        test.kill()
    assert was_listening
    until(lambda: not is_listening())
