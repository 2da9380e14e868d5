"""A cluster with a replica of release 2.3 refuses edits, and its replicas stay equal."""

import contextlib
import shutil

import pytest
from edited import Settings
from long.released.builds import python_of
from support.cluster import DURABLE, NEVER_ALONE, Cluster
from support.paths import CLASSES

import concoord
from concoord.exception import ConcoordError, NoSuchMethodError

# The time includes the build of the old release.
pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]


def test_cluster_refuses_edits_until_all_replicas_are_new(tmp_path, monkeypatch):
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "key"))
    shutil.copy(CLASSES / "edited.py", tmp_path)
    old = python_of("2.3"), "-m", "concoord"
    with Cluster(tmp_path, DURABLE, NEVER_ALONE, "-oedited.Settings", size=2) as cluster:
        cluster.serve(range(2), program=old)
        cluster.stop(0)
        cluster.serve([0])
        for address in cluster.addresses:
            with contextlib.closing(concoord.Session(address)) as db:
                settings = db.get(Settings, "a", owner="ada")
                with pytest.raises(NoSuchMethodError, match="once all replicas run release"):
                    concoord.edit(settings, {"owner": "bob"})
                with pytest.raises(ConcoordError, match="can't contain"), db.transaction():
                    concoord.edit(settings, {"owner": "bob"})
        refused = cluster.run("objects", "edit", "Settings", "a", "owner=bob", "-b", address)
        assert "once all replicas run this release" in refused.stderr
        assert cluster.compare()["version"] == 4

        cluster.stop(1)
        cluster.serve([1])
        cluster.until(lambda: cluster.status()["version"] > 4)
        cluster.ask("objects", "edit", "Settings", "a", "owner=eve", "--expect", "owner=ada")
        cluster.compare()
