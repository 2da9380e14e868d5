"""Programs and commands that start while no replica runs."""

from __future__ import annotations

import contextlib
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.paths import CONCOORD

import concoord
from concoord.exception import UnreachableError
from concoord.proxy import Counter
from concoord.testing import Cluster


@pytest.mark.long
def test_all_that_have_a_timeout_or_are_lazy_outlast_a_plain_session() -> None:
    with Cluster(1, durable=True) as cluster, contextlib.ExitStack() as stack:
        address = cluster.address
        cluster.replicas[0].kill()
        lazy = [concoord.Session(address, lazy=True), concoord.open(address)]
        assert [session.state for session in lazy] == ["none", "none"]

        def increment(session: concoord.Session) -> None:
            with session:
                Counter(session=session).increment()

        def run(command: str, *words: str) -> None:
            options = [command, "-b", address, "--timeout=50s", *words]
            done = subprocess.run([*CONCOORD, *options], check=False, capture_output=True)
            # `status` exits with 9 if it reaches the replica before the replica serves calls.
            assert done.returncode in ({0, 9} if command == "status" else {0}), done

        threads = stack.enter_context(ThreadPoolExecutor(5))
        waiting = [threads.submit(increment, session) for session in lazy]
        waiting.append(threads.submit(lambda: increment(concoord.Session(address, timeout=60))))
        waiting.append(threads.submit(run, "lock", "name", "true"))
        waiting.append(threads.submit(run, "status"))
        # Let a plain session give up twice. The commands start a little later, so one attempt might
        # end before they had waited as long.
        for _ in range(2):
            with pytest.raises(UnreachableError):
                concoord.Session(address)
        assert not any(each.done() for each in waiting)
        cluster.restart()
        for each in waiting:
            each.result()
        with Counter(address) as counter:
            assert counter.getvalue() == 3


def test_lazy_session_raises_at_its_first_call() -> None:
    with Cluster(1) as cluster:
        cluster.replicas[0].kill()
        session = concoord.Session(cluster.address, 0.2, lazy=True)
        with session, pytest.raises(UnreachableError, match="connection refused"):
            Counter(session=session).increment()
