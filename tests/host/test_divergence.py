"""Replicas whose objects diverge."""

from __future__ import annotations

import re
import subprocess
import sys
import urllib.request
from typing import TYPE_CHECKING

import seats
from support.waiting import until

import concoord
from concoord.testing import Cluster

if TYPE_CHECKING:
    import pytest

Seats = concoord.proxy_for(seats.Seats)


def test_diverged_replica_is_detected_and_stops_serving(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with Cluster(2, "seats.Seats") as cluster, Seats(cluster.address) as booking:
        diverging = cluster.replicas[1]
        monkeypatch.setenv("SEATS", "5")
        diverging.restart()
        assert not cluster.status()["diverged"]
        assert cluster.leader is not diverging
        assert [booking.take(), booking.take()] == ["ok", "full"]

        until(lambda: "objects diverged from" in diverging.log)
        assert "a call of seats.Seats.take" in diverging.log
        # The replica gets the state of the other one and diverges again. So it is not always a
        # member.
        command = [sys.executable, "-m", "concoord", "status", "-b", cluster.replicas[0].address]

        def is_shown() -> bool:
            assert booking.take() == "full"
            done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
            return done.returncode == 13 and f"DIVERGED  {diverging.address}: " in done.stdout

        until(is_shown)
        with urllib.request.urlopen(f"http://{cluster.replicas[0].address}/metrics") as metrics:
            assert re.search(rb"\nconcoord_diverged_removals [1-9]", metrics.read())

        # With the right environment, it stays a member.
        monkeypatch.setenv("SEATS", "1")
        diverging.restart()
        assert [booking.take() for _ in range(10)] == ["full"] * 10
        assert not cluster.status()["diverged"]
