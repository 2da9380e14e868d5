"""Calls that exhaust the memory, under a supervisor that then ends the whole replica.

No memory is taken: the call announces itself in the log, and the supervisor acts as the kernel.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any

import hungry
import pytest

import concoord
from concoord._concoord import IS_PORTABLE
from concoord.exception import ObjectCrashedError
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Callable

Hungry = concoord.proxy_for(hungry.Hungry)

TIMEOUT = 120


class Supervisor:
    """Restarts each replica whose worker is hungry."""

    def __init__(self, cluster: Cluster, kind: str) -> None:
        self.cluster = cluster
        self.kind = kind
        self.killed: set[int] = set()

    def run(self, action: Callable[[], Any]) -> Any:
        """Supervise the cluster until the action has ended. Return its result."""
        with ThreadPoolExecutor(1) as pool:
            result = pool.submit(action)
            while not result.done():
                for replica in self.cluster.replicas:
                    for worker in map(int, re.findall(r"worker (\d+) is hungry", replica.log)):
                        if worker not in self.killed:
                            self.killed.add(worker)
                            self.restart(replica, worker)
                time.sleep(0.02)
            return result.result()

    def restart(self, replica: Any, worker: int) -> None:
        if self.kind == "kubernetes":
            # The worker dies with its replica.
            replica.kill()
        else:
            with contextlib.suppress(ProcessLookupError):
                os.kill(worker, signal.SIGKILL)
            replica.stop()
        replica._launch()


def durable(size: int) -> Cluster:
    options = ["--session-timeout", str(TIMEOUT)]
    return Cluster(size, hungry.Hungry, durable=True, options=options, timeout=TIMEOUT)


@pytest.mark.parametrize(("size", "kind"), [(3, "kubernetes"), (1, "systemd"), (3, "systemd")])
@pytest.mark.long
def test_call_that_kills_whole_replicas_is_skipped(size: int, kind: str) -> None:
    with durable(size) as cluster, Hungry(cluster.address, timeout=TIMEOUT) as proxy:
        supervisor = Supervisor(cluster, kind)
        assert [proxy.step() for _ in range(3)] == [1, 2, 3]
        with pytest.raises(ObjectCrashedError):
            supervisor.run(proxy.eat)
        kills = len(supervisor.killed)
        assert kills <= 4 * size

        # The log now ends with the entry that skips the call.
        for replica in cluster.replicas:
            replica.kill()
        for replica in cluster.replicas:
            replica._launch()
        assert supervisor.run(proxy.step) == 4
        assert len(supervisor.killed) == kills


def test_read_that_kills_the_replica_is_refused() -> None:
    with durable(1) as cluster, Hungry(cluster.address, timeout=TIMEOUT) as proxy:
        supervisor = Supervisor(cluster, "kubernetes")
        assert proxy.step() == 1
        with pytest.raises(ObjectCrashedError):
            supervisor.run(proxy.look)
        assert supervisor.run(proxy.step) == 2


@pytest.mark.long
def test_acknowledged_call_is_not_skipped_after_stops_during_its_replay(tmp_path: Path) -> None:
    with durable(1) as cluster, Hungry(cluster.address, timeout=TIMEOUT) as proxy:
        [replica] = cluster.replicas
        record = replica._data / "lock.tmp"
        outdated = record.read_bytes()
        proxy.wait_while(str(tmp_path / "slow"))
        replica.kill()
        record.write_bytes(outdated)
        (tmp_path / "slow").touch()
        for starts in range(1, 4):
            replica._launch()
            end = time.monotonic() + TIMEOUT
            while len(set(re.findall(r"worker (\d+) waits", replica.log))) <= starts:
                assert time.monotonic() < end, replica.log
                time.sleep(0.02)
            replica.stop()
        (tmp_path / "slow").unlink()
        replica._launch()
        assert proxy.step() == 2


@pytest.mark.long
def test_timer_that_kills_the_replica_is_set_aside() -> None:
    def await_failure() -> None:
        end = time.monotonic() + TIMEOUT
        while "eat of the Hungry object '' has failed" not in cluster.replicas[0].log:
            assert time.monotonic() < end, cluster.replicas[0].log
            time.sleep(0.05)

    with durable(1) as cluster, Hungry(cluster.address, timeout=TIMEOUT) as proxy:
        supervisor = Supervisor(cluster, "kubernetes")
        proxy.eat_later()
        supervisor.run(await_failure)
        assert supervisor.run(proxy.step) == 1


@pytest.mark.skipif(not Path("/proc/self/oom_score_adj").exists(), reason="needs Linux")
def test_kernel_prefers_the_worker() -> None:
    own = int(Path("/proc/self/oom_score_adj").read_text())
    with Cluster(1, hungry.Hungry) as cluster, Hungry(cluster.address) as proxy:
        score = int(Path(f"/proc/{proxy.pid()}/oom_score_adj").read_text())
    assert score == (own if IS_PORTABLE else min(own + 500, 1000))
