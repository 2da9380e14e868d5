"""`--fence-cmd` with real processes. The simulation has partitions and restarts."""

from __future__ import annotations

import contextlib
import fcntl
import signal
from typing import TYPE_CHECKING

import pytest
from support.cluster import DURABLE, NEVER_ALONE, Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

COUNTER = "-oconcoord.object.counter.Counter"


@contextlib.contextmanager
def with_paused_peer(folder, *options: str) -> Iterator[Cluster]:
    with Cluster(folder, DURABLE, NEVER_ALONE, COUNTER, size=2) as cluster:
        cluster.output("key", "show")  # creates the key file
        cluster.launch(0, "replica", "-b", cluster.bootstrap, "--dead-timeout", "2", *options)
        cluster.serve([1])
        cluster.line_of(cluster.replicas[0])
        cluster.ask("call", "increment")
        (folder / "pid").write_text(str(cluster.replicas[1].pid))
        cluster.replicas[1].send_signal(signal.SIGSTOP)
        cluster.running.remove(1)
        yield cluster


def test_replica_continues_alone_once_its_peer_is_fenced(tmp_path):
    command = 'echo "$CONCOORD_PEER_ADDRESS $CONCOORD_PEER_IP:$CONCOORD_PEER_PORT" >peer'
    command += "; kill -9 $(cat pid)"
    with with_paused_peer(tmp_path, "--fence-cmd", command) as cluster:
        own, peer = cluster.addresses
        cluster.until(lambda: "is fenced" in cluster.log(0))
        assert cluster.output("call", "getvalue", "-b", own) == "1\n"
        assert (tmp_path / "peer").read_text() == f"{peer} {peer}\n"
        status = cluster.status()
        assert (status["recovery_epoch"], status["members"][0]["dns"]) == (1, "")
        assert [it["address"] for it in status["removed"]] == [peer]


@pytest.mark.long
@pytest.mark.parametrize("end", ["failure", "timeout", "crash"])
def test_unsuccessful_command_proves_nothing_and_leaves_no_process(tmp_path, end):
    # Each process of the first attempt has the lock.
    last = "exit 3" if end == "failure" else "wait"
    command = f"mkdir once || exit 1; exec 5>held; flock 5; sleep 600 & touch begun; {last}"
    timeout = "1" if end == "timeout" else "600"
    with with_paused_peer(tmp_path, "--fence-cmd", command, "--fence-timeout", timeout) as cluster:
        cluster.until((tmp_path / "begun").exists)
        if end == "crash":
            cluster.kill(0)
        else:
            cluster.until(lambda: "the fence command has failed" in cluster.log(0))
        with (tmp_path / "held").open() as held:
            fcntl.flock(held, fcntl.LOCK_EX)
        assert "continues alone" not in cluster.log(0)


def test_empty_command_is_refused(tmp_path):
    with Cluster(tmp_path) as cluster:
        assert "is empty" in cluster.run("replica", "--fence-cmd", " ").stderr
