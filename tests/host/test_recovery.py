"""Fencing tokens after a loss of state, and states that can't be saved."""

from __future__ import annotations

import shutil
import subprocess
import urllib.request
from typing import TYPE_CHECKING

import faulty
import pytest
from parcels import Parcel
from support.cluster import Cluster
from support.dev import CONCOORD
from support.paths import CLASSES
from support.waiting import until

import concoord
import concoord.testing
from concoord.object import Map
from concoord.proxy.lock import Lock

if TYPE_CHECKING:
    from pathlib import Path

COUNTER = "concoord.object.counter.Counter"


def tokens(address: str) -> list[int]:
    lock = Lock(address, name="pay")
    issued = []
    for _ in range(5):
        with lock as token:
            issued.append(token)
    concoord.close(lock)
    return issued


def test_tokens_grow_with_each_restore_of_the_same_backup(tmp_path: Path) -> None:
    with Cluster() as old:
        old.start(COUNTER)
        saved = old.run("snapshot", "save", "backup", "-b", old.bootstrap, folder=tmp_path)
        assert saved.returncode == 0, saved.stderr
        issued = tokens(old.bootstrap)
    for _ in range(2):
        with Cluster() as new:
            new.restore(tmp_path / "backup", COUNTER, tmp_path)
            issued += tokens(new.bootstrap)
    assert issued == sorted(set(issued))
    assert issued[-1] < 2**53


@pytest.mark.long
def test_state_that_cannot_be_saved_is_reported_and_delays_a_join(tmp_path: Path) -> None:
    def metric() -> str:
        with urllib.request.urlopen(f"http://{leader.address}/metrics") as answer:
            lines = answer.read().decode().splitlines()
        return next(line for line in lines if line.startswith("concoord_snapshot_failing"))

    def status() -> str:
        return subprocess.check_output([*CONCOORD, "status", "-b", leader.address], text=True)

    with (
        concoord.testing.Cluster(2, faulty.Unsavable, timeout=60) as cluster,
        concoord.proxy_for(faulty.Unsavable)(cluster.address) as proxy,
    ):
        leader, joiner = cluster.replicas
        joiner.stop()
        proxy.store_lambda()
        joiner._launch()
        until(lambda: metric() == "concoord_snapshot_failing 1")
        assert "the state can't be saved" in status()
        assert f"FAULT  {leader.address}: its log can't shrink" in status()
        until(lambda: leader.log.count("the state can't be saved") >= 2)
        assert leader.log.count("the state can't be saved") < 8

        proxy.repair()
        joiner._await_serving()
        until(lambda: metric() == "concoord_snapshot_failing 0")
        assert "can't be saved" not in status()


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("saved_mib", [0, 100])
def test_replica_catches_up_with_a_long_log_that_cannot_be_saved(tmp_path, saved_mib):
    shutil.copy(CLASSES / "parcels.py", tmp_path)
    with Cluster(tmp_path, "--data-dir=data{n}", "-oparcels.Parcel", size=3) as cluster:
        cluster.environment.clear()
        cluster.serve(range(3))
        db = cluster.enter_context(concoord.open(cluster.bootstrap))
        items = db.get(Map, "items")
        lagging = cluster.leader()
        cluster.kill(lagging)
        for key in range(saved_mib):
            items.put(key, bytes(1 << 20))
        db.get(Parcel, "unsaved").pack_generator()
        for key in range(200):
            items.put(key, bytes([key]) * (1 << 20))
            db.get(Parcel, key).pack(key)

        cluster.serve([lagging])
        cluster.until(lambda: all(it.get("ready") for it in cluster.status()["members"]))
        other = 3 - lagging - cluster.leader()
        cluster.kill(other)
        db.get(Parcel, "unsaved").pack(1)
        cluster.ask("members", "lead", cluster.addresses[lagging])
        for key in range(200):
            assert items.get(key) == bytes([key]) * (1 << 20)
            assert db.get(Parcel, key).look() == bytes(key)
        cluster.serve([other])
        cluster.compare()
