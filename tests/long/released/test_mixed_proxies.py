"""While a replica of 2.2 remains, a cluster refuses attributes, operators and new value types.

All replicas keep equal objects, and the new calls work once the last replica is replaced.
"""

import collections
import contextlib
import shutil

import pytest
from long.released.builds import python_of
from market import Cart, Clerk
from released.readings import VERSION
from support.cluster import DURABLE, NEVER_ALONE, THIS_BUILD, Cluster
from support.paths import CLASSES

import concoord
from concoord.exception import NoSuchMethodError

# The timeout includes the time to build the old release.
pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

ATTEMPTS = "attribute", "operator", "method in C", "iterable", "number", "encode"
HOSTED = "-omarket.Clerk", "-omarket.Cart", "-omarket.Stock"

OLD_CLIENT = """
import sys, concoord
clerk = concoord.connect(sys.argv[1])
try:
    clerk.count_atomically()
except TypeError as error:
    print(error, clerk.counted())
"""


def results_of_version_3(cluster):
    with contextlib.closing(concoord.Session(cluster.bootstrap)) as db:
        clerk = db.get(Clerk)
        with pytest.raises(NoSuchMethodError, match=r"release 2\.3"):
            _ = db.get(Cart).ticket
        with pytest.raises(TypeError, match=r"release 2\.3"):
            db.get(Cart).add(collections.deque())
        with pytest.raises(TypeError, match=r"release 2\.3"), db.transaction():
            db.get(Cart).add(range(3))
        for method in clerk.recent, clerk.keys, clerk.lazy:
            with pytest.raises(TypeError, match="cannot encode"):
                method()
        return [clerk.attempt(it) for it in ATTEMPTS]


@pytest.mark.parametrize("first", ["old", "new"])
def test_new_calls_begin_with_the_last_replica(tmp_path, monkeypatch, first):
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "key"))
    shutil.copy(CLASSES / "market.py", tmp_path)
    old = python_of("2.2"), "-m", "concoord"
    with Cluster(tmp_path, DURABLE, NEVER_ALONE, *HOSTED, size=3) as cluster:
        cluster.serve(range(3), program=old)
        expected = results_of_version_3(cluster)
        for n in (0, 1) if first == "new" else (2, 1):
            cluster.stop(n)
            cluster.serve([n], program=THIS_BUILD)
            assert results_of_version_3(cluster) == expected
            cluster.compare()
        last = 2 if first == "new" else 0
        cluster.stop(last)
        cluster.serve([last], program=THIS_BUILD)
        cluster.until(lambda: cluster.status()["version"] == VERSION)
        with contextlib.closing(concoord.Session(cluster.bootstrap)) as db:
            assert db.get(Cart).add(range(3)).items == [range(3)]
        printed = cluster.output("-c", OLD_CLIENT, cluster.bootstrap, program=old[:1])
        assert printed.startswith("the result: cannot encode collections.deque. This kind of")
        assert printed.split()[-1] == "0", "the atomic method is undone"
        cluster.compare()
