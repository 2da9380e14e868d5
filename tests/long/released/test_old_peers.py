"""This build refuses to work beside replicas below cluster version 4, and does them no harm."""

import contextlib
import shutil

import pytest
from long.released.builds import python_of
from released.readings import VERSION
from stall import Stall
from support.cluster import DURABLE, NEVER_ALONE, PATIENCE_SECONDS, Cluster
from support.paths import CLASSES

import concoord

# The time includes the build of the old release.
pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]


def note(cluster, text):
    with contextlib.closing(concoord.Session(cluster.bootstrap)) as session:
        return concoord.proxy_for(Stall)(session=session).note(text)


def check_refusal(cluster, n):
    process = cluster.launch(n, "replica", "-b", cluster.bootstrap)
    assert process.wait(PATIENCE_SECONDS) != 0
    cluster.running.discard(n)
    assert "Finish the move to release 2.3" in cluster.log(n)


@pytest.mark.parametrize("release", ["2.0", "2.1", "2.2"])
def test_replica_stops_and_its_old_release_continues(tmp_path, monkeypatch, release):
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "key"))
    shutil.copy(CLASSES / "stall.py", tmp_path)
    old = python_of(release), "-m", "concoord"
    with Cluster(tmp_path, DURABLE, NEVER_ALONE, "-ostall.Stall", size=3) as cluster:
        cluster.serve(range(3), program=old)
        note(cluster, "before")
        before = cluster.compare()
        members = sorted(member["id"] for member in before["members"])

        cluster.stop(0)
        check_refusal(cluster, 0)
        note(cluster, "meanwhile")
        cluster.serve([0], program=old)
        after = cluster.compare()
        assert after["version"] == before["version"]
        assert sorted(member["id"] for member in after["members"]) == members

        # The other way that the message names.
        cluster.restart()
        assert note(cluster, "after") == ["before", "meanwhile", "after"]
        assert cluster.compare()["version"] == VERSION
