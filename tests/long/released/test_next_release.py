"""Mixes this build and a next release in one cluster under load.

That release has one more version: see `crates/concoord-core/tests/next_version.patch`.
"""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from long.released.builds import next_program
from released.readings import VERSION
from support.cluster import DURABLE, THIS_BUILD, Cluster

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, DURABLE, "-oconcoord.object.counter.Counter", size=3) as cluster:
        yield cluster


def test_cluster_moves_to_the_next_release_and_back_and_then_raises_its_version(cluster):
    old, new = THIS_BUILD, [next_program()]
    clients, results = [old] * 3, []

    def increment(program) -> None:
        results.append(cluster.ask("call", "increment", program=program).strip())

    def replace(n: int, program) -> None:
        if cluster.replicas[n].returncode is None:
            cluster.stop(n)
        cluster.serve([n], program=program)
        clients[n] = program
        time.sleep(1)

    def exchange(n: int, program) -> None:
        """Replace a replica and then a client, under load."""
        with ThreadPoolExecutor() as threads:
            replaced = threads.submit(replace, n, program)
            while not replaced.done():
                list(threads.map(increment, clients))
            replaced.result()

    def is_logged(text: str) -> bool:
        return any(text in cluster.log(n) for n in range(3))

    cluster.serve(range(3))
    holders = [
        cluster.spawn(name, *program, "lock", "-b", cluster.bootstrap, name, "--", "cat")
        for name, program in [("old", old), ("new", new)]
    ]

    # One old replica always remains.
    moves = (0, new), (1, new), (0, old), (2, new), (1, old), (2, old), (0, new), (1, new)
    for n, program in moves:
        exchange(n, program)
        assert cluster.status()["version"] == VERSION
    assert is_logged("received the new message")
    assert not is_logged("applied the new entry")
    assert not any(map(str.isdigit, results))

    exchange(2, new)
    cluster.until(lambda: cluster.status()["version"] == VERSION + 1)
    cluster.until(lambda: "applied the new entry" in cluster.log(0))

    # The old release now refuses the data folder, and leaves it intact.
    cluster.stop(0)
    assert cluster.launch(0, "replica", "-b", cluster.bootstrap).wait(30) != 0
    assert f"the cluster uses protocol version {VERSION + 1}" in cluster.log(0)
    exchange(0, new)

    # Each call took effect once, and the result changed at one point of the log.
    increment(old)
    values = sorted(int(result) for result in results if result.isdigit())
    assert values == list(range(values[0], len(results) + 1))
    for holder in holders:
        holder.communicate()
        assert holder.returncode == 0, "a client has lost its lock"
