"""`--fence-cmd` with real processes. The simulation has partitions and restarts."""

from __future__ import annotations

import contextlib
import fcntl
import signal
from typing import TYPE_CHECKING

import pytest
from replicas import THIS_BUILD, Replicas

if TYPE_CHECKING:
    from collections.abc import Iterator

COUNTER = "-oconcoord.object.counter.Counter"


@contextlib.contextmanager
def with_paused_peer(folder, *options: str) -> Iterator[Replicas]:
    with Replicas(folder) as replicas:
        replicas.boot = ",".join(replicas.addresses[:2])
        replicas.run("key", "show")  # creates the key file
        replicas.launch(1, *THIS_BUILD, "replica", "-b", replicas.boot, COUNTER)
        replicas.start([0], THIS_BUILD, COUNTER, "--dead-timeout", "2", *options)
        replicas.line_of(replicas.processes[1])
        replicas.run("call", "increment", "-b", replicas.boot)
        (folder / "pid").write_text(str(replicas.processes[1].pid))
        replicas.processes.pop(1).send_signal(signal.SIGSTOP)
        yield replicas


def test_replica_continues_alone_once_its_peer_is_fenced(tmp_path):
    command = 'echo "$CONCOORD_PEER_ADDRESS $CONCOORD_PEER_IP:$CONCOORD_PEER_PORT" >peer'
    command += "; kill -9 $(cat pid)"
    with with_paused_peer(tmp_path, "--fence-cmd", command) as replicas:
        own, peer, _ = replicas.addresses
        replicas.until(lambda: "is fenced" in replicas.log(0))
        assert replicas.run("call", "getvalue", "-b", own) == "1\n"
        assert (tmp_path / "peer").read_text() == f"{peer} {peer}\n"
        status = replicas.status()
        assert (status["lineage"], status["lost"], status["members"][0]["names"]) == (1, [peer], "")


@pytest.mark.long
@pytest.mark.parametrize("end", ["failure", "timeout", "crash"])
def test_unsuccessful_command_proves_nothing_and_leaves_no_process(tmp_path, end):
    # Each process of the first attempt has the lock.
    last = "exit 3" if end == "failure" else "wait"
    command = f"mkdir once || exit 1; exec 5>held; flock 5; sleep 600 & touch begun; {last}"
    timeout = "1" if end == "timeout" else "600"
    with with_paused_peer(tmp_path, "--fence-cmd", command, "--fence-timeout", timeout) as replicas:
        replicas.until((tmp_path / "begun").exists)
        if end == "crash":
            replicas.stop(0, signal.SIGKILL)
        else:
            replicas.until(lambda: "the fence command has failed" in replicas.log(0))
        with (tmp_path / "held").open() as held:
            fcntl.flock(held, fcntl.LOCK_EX)
        assert "continues alone" not in replicas.log(0)


def test_empty_command_is_refused(tmp_path):
    with Replicas(tmp_path) as replicas:
        assert "is empty" in replicas.attempt("replica", "--fence-cmd", " ").stderr
