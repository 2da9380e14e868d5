"""Real replicas on hosts with a slow worker, disk or link, or with a wrong clock.

`pytest -s` prints the figures of each run.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.needs import require
from support.paths import CLASSES, ROOT

pytestmark = [pytest.mark.long, pytest.mark.timeout(450)]

FAULTS = ["worker", "disk", "link", "packets", "ahead", "behind"]

TRANSFER_SECONDS = 14
"""How long the leader needs to send the large call to both followers at 4 Mbit/s."""


def run(folder, fault, place, *rate):
    require("root", "ip", "nft", "strace", "mkfs.ext4", "/usr/lib/*/faketime/libfaketime.so.1")
    unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    script = [sys.executable, Path(__file__).with_name("slow_hosts.py"), folder, fault, place]
    environment = {**os.environ, "PYTHONPATH": f"{ROOT / 'tests'}:{CLASSES}"}
    environment["CONCOORD_KEY_FILE"] = str(folder / "key")
    output = subprocess.check_output([*unshare, *script, *rate], env=environment, timeout=400)
    figures = json.loads(output)
    print(fault, place, *rate, figures)
    assert figures["named_s"] is not None
    assert figures["lost_calls"] == figures["lost_points"] == figures["early_timers"] == 0
    assert 1.4 < figures["timer_s"] < 4
    assert 1.4 < figures["job_s"] < 4
    return figures


@pytest.mark.parametrize(
    ("fault", "place"),
    [("none", "leader"), ("archive", "leader")]
    + [(fault, place) for fault in FAULTS for place in ("leader", "follower")],
)
def test_fault_and_then_a_dead_leader_pause_calls_only_briefly(tmp_path, fault, place):
    figures = run(tmp_path, fault, place)
    transfer = TRANSFER_SECONDS if (fault, place) == ("link", "leader") else 0
    assert figures["pause_s"] <= 5 + transfer
    if place == "follower" or fault not in {"worker", "disk", "packets"}:
        assert figures["elections"] == 0
    # If one host drops large packets, the two surviving replicas can't replicate large calls.
    if fault != "packets":
        assert figures["pause_after_death_s"] <= 5
        assert figures["has_lock"]


def test_calls_return_soon_after_the_death_of_a_leader_with_two_slow_followers(tmp_path):
    figures = run(tmp_path, "worker", "followers")
    assert figures["pause_s"] <= 5
    assert figures["pause_after_death_s"] <= 10
    assert figures["has_lock"]


def test_slow_follower_costs_little_under_full_load(tmp_path_factory):
    """The calls sleep, so their rate does not depend on the speed of this machine."""
    usual, slowed = (
        run(tmp_path_factory.mktemp(fault), fault, "follower", "1000")["calls_per_s"]
        for fault in ("none", "worker")
    )
    assert slowed >= 0.9 * usual
