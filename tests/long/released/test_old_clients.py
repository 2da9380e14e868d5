"""Clients of 2.0 to 2.2 work with this build, and this build's clients work with their clusters.

Replicas of those releases can't run in one cluster with this build. So the test stops all old
replicas, and this build opens their data folders. The clients and their loads come from
`test_rolling_upgrade.py`.
"""

import contextlib
import json
import shutil
import signal

import pytest
from long.released.builds import python_of
from long.released.rollout import Rollout
from support.cluster import Cluster
from support.paths import CLASSES

import concoord

# The timeout includes the time to build the old release.
pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

CLIENT_OF_A_NEW_VALUE = """
import sys, concoord
clerk = concoord.connect(sys.argv[1])
try:
    clerk.count_atomically()
except TypeError as error:
    print(error, clerk.counted())
"""


@pytest.fixture
def rollout(release, tmp_path, monkeypatch):
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "key"))
    rollout = Rollout(tmp_path, release)
    with rollout.cluster:
        rollout.begin()
        yield rollout


@pytest.fixture
def cluster(rollout):
    return rollout.cluster


@pytest.mark.parametrize("release", ["2.0", "2.1", "2.2"])
def test_clients_of_both_releases_work_before_and_after_all_replicas_are_replaced(rollout):
    with rollout.step("the old release"):
        pass
    rollout.replace_all()
    with rollout.step("this build"):
        pass
    with rollout.step("a crash"):
        rollout.replace(0, "new", signal.SIGKILL)
    rollout.check_results()


@pytest.mark.parametrize("release", ["2.0"])
def test_class_upgrade_warns_on_2_0(rollout):
    warned = rollout.upgrade_class()
    assert warned.returncode == 0, warned.stderr
    assert warned.stderr.startswith("WARNING: this cluster runs ConCoord 2.0")


@pytest.mark.parametrize("release", ["2.0"])
def test_objects_are_found_and_removed_on_2_0(cluster):
    with contextlib.closing(concoord.Session(cluster.bootstrap)) as session:
        names = ["e", "e\U0010ffffz", "f", "f1", "f2", "g"]
        logs = [concoord.proxy.Log(name=name, session=session) for name in names]
        for log in logs:
            log.append(1)
        assert list(session.objects(type(logs[0]), "f")) == ["f", "f1", "f2"]
        assert list(session.objects(type(logs[0]), "f", "f", limit=1)) == ["f1"]
        listed = cluster.ask("objects", "list", "--prefix=f1", "--json")
        assert [each["name"] for each in json.loads(listed)] == ["f1"]
        for log in logs:
            assert [concoord.exists(log), concoord.remove(log)] == [True, True]
            assert [concoord.exists(log), concoord.remove(log)] == [False, False]
        assert next(session.objects("depot.Depot")) == ""
    with concoord.connect(cluster.bootstrap, name="missing") as depot:
        depot.contents()
        assert not concoord.exists(depot)


@pytest.mark.parametrize("release", ["2.0"])
def test_transaction_is_refused_on_2_0(cluster):
    with concoord.proxy.Counter(cluster.bootstrap, name="together") as counter:
        refused = pytest.raises(concoord.exception.RefusedError, match=r"needs ConCoord 2\.1")
        with refused, counter.session.transaction():
            counter.increment()
        assert counter.get() == 0


@pytest.mark.parametrize("release", ["2.2"])
def test_result_that_the_client_cannot_read_undoes_an_atomic_method(tmp_path, release):
    shutil.copy(CLASSES / "market.py", tmp_path)
    with Cluster(tmp_path, "-omarket.Clerk", "-omarket.Cart", "-omarket.Stock", size=1) as replicas:
        replicas.serve([0])
        words = "-c", CLIENT_OF_A_NEW_VALUE, replicas.bootstrap
        printed = replicas.output(*words, program=[python_of(release)])
    assert printed.startswith("the result: cannot encode collections.deque. This kind of")
    assert printed.split()[-1] == "0"
