"""This build refuses the replicas and clients of releases 2.x, and does them no harm."""

import contextlib
import hashlib
import json
import shutil

import pytest
from long.released.builds import python_of
from released.readings import VERSION
from stall import Stall
from support.cluster import DURABLE, NEVER_ALONE, PATIENCE_SECONDS, Cluster
from support.paths import CLASSES

import concoord

# The time includes the build of the old release.
pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(3600),
    pytest.mark.parametrize("release", ["2.0", "2.1", "2.2", "2.3", "2.4"]),
]

STEPS = "stop all replicas, install 3.x everywhere"


@pytest.fixture
def old(release):
    return python_of(release), "-m", "concoord"


@pytest.fixture
def cluster(tmp_path, monkeypatch, old):
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "key"))
    shutil.copy(CLASSES / "stall.py", tmp_path)
    with Cluster(tmp_path, DURABLE, NEVER_ALONE, "-ostall.Stall", size=3) as cluster:
        cluster.serve(range(3), program=old)
        cluster.ask("call", "note", '["before"]', program=old)
        yield cluster


def members_of(cluster, program):
    status = json.loads(cluster.ask("status", "--json", program=program))
    return sorted(member["id"] for member in status["members"])


def notes_after(cluster, text):
    with contextlib.closing(concoord.Session(cluster.bootstrap)) as session:
        return concoord.proxy_for(Stall)(session=session).note(text)


def stored_calls(cluster, n):
    """Return a digest of the log of a stopped replica."""
    files = sorted((cluster.folder / str(n)).glob("log-*"))
    assert files
    return [hashlib.sha256(file.read_bytes().rstrip(b"\0")).digest() for file in files]


def test_replica_stops_beside_old_ones_and_its_old_release_continues(cluster, old):
    members = members_of(cluster, old)
    cluster.stop(0)
    before = stored_calls(cluster, 0)
    assert cluster.launch(0, "replica", "-b", cluster.bootstrap).wait(PATIENCE_SECONDS) != 0
    assert STEPS in cluster.log(0)
    assert stored_calls(cluster, 0) == before

    cluster.ask("call", "note", '["meanwhile"]', program=old)
    cluster.serve([0], program=old)
    assert members_of(cluster, old) == members

    # The steps that the message names.
    cluster.restart()
    assert notes_after(cluster, "after") == ["before", "meanwhile", "after"]
    assert cluster.compare()["version"] == VERSION


def test_old_replica_and_old_client_are_told_the_steps(cluster, old):
    for n in range(3):
        cluster.stop(n)
    before = stored_calls(cluster, 2)
    cluster.serve([0, 1])
    cluster.launch(2, "replica", "-b", cluster.bootstrap, program=old)
    cluster.until(lambda: STEPS in cluster.log(2))

    refused = cluster.run("call", "note", '["old"]', "-b", cluster.addresses[0], program=old)
    assert refused.returncode != 0
    assert STEPS in refused.stderr
    assert notes_after(cluster, "new") == ["before", "new"]

    cluster.kill(2)
    assert stored_calls(cluster, 2) == before
    cluster.serve([2])
    assert cluster.compare()["version"] == VERSION


def test_new_commands_are_told_the_steps(cluster):
    for command in ["status"], ["call", "note", '["new"]'], ["snapshot", "save", "backup"]:
        refused = cluster.run(*command, "-b", cluster.bootstrap)
        assert refused.returncode != 0
        assert refused.stderr.count(STEPS) == 1
        assert "lost their data" not in refused.stderr
