"""Clusters with a slow host, a wrong clock or a cut link.

`tests/long/test_slow_hosts.py` has the faults that take long to test.
"""

import itertools
import json
import os
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from support.bank import Bank
from support.needs import require
from support.paths import CLASSES, CONCOORD
from support.processes import children_of, slowed_children
from support.waiting import until
from timekeeper import Timekeeper

import concoord
import concoord.testing
from concoord._jobs.schedules.rules import StoredRule
from concoord.object import schedule as hosted_schedule
from concoord.proxy import Lock
from concoord.proxy.schedule import Schedule

DAY = 86_400
FAKETIME = "*/faketime/libfaketime.so.1"


class Hosts(Bank):
    def __init__(self, folder, *options, **settings):
        super().__init__(folder, *options, **settings)
        shutil.copy(CLASSES / "timekeeper.py", folder)

    def open(self, *options):
        self.serve(range(len(self.addresses)), "-o", "timekeeper.Timekeeper", *options)
        self.connect()
        self.keeper = concoord.proxy_for(Timekeeper)(session=self.session)

    def faults(self):
        return {(it["address"], it["cause"]) for it in self.status()["health"]["faults"]}


@pytest.mark.long
def test_status_tells_the_failures_that_the_cluster_survives(tmp_path):
    with Hosts(tmp_path / "hosts", size=3, interval=None) as hosts:
        hosts.open()
        hosts.until(lambda: hosts.status()["health"]["survives_failures"] == 1)
        assert hosts.ask("status").startswith("health: survives the failure")
        assert hosts.ask("clock").count("agrees") == 3

        hosts.kill(2)
        hosts.until(lambda: hosts.status()["health"]["serves"] and len(hosts.faults()) == 1)
        verdict, fault, *_ = hosts.ask("status").splitlines()
        assert verdict.startswith("AT RISK")
        assert fault.startswith(f"FAULT  {hosts.addresses[2]}: ")

        hosts.kill(1)
        hosts.until(lambda: "force-solo" in hosts.run("status", "-b", hosts.bootstrap).stdout)
        assert hosts.run("status", "-b", hosts.bootstrap).stdout.startswith("DOWN  ")


@pytest.mark.long
def test_status_waits_until_another_host_may_be_stopped(tmp_path):
    with Hosts(tmp_path / "hosts", size=3, interval=None) as hosts, ThreadPoolExecutor() as threads:
        hosts.open()
        assert hosts.ask("status", "--wait").startswith("health: survives")
        hosts.kill(2)
        hosts.keeper.work("missed")
        late = hosts.run("status", "--wait=1s", "-b", hosts.bootstrap)
        assert (late.returncode, late.stdout.split("  ")[0]) == (9, "AT RISK")
        assert f"FAULT  {hosts.addresses[2]}: " in late.stdout
        committed = max(it.get("committed", 0) for it in hosts.status()["members"])

        waiting = threads.submit(hosts.json, "status", "--wait")
        hosts.serve([2])
        assert min(it["applied"] for it in waiting.result()["members"]) >= committed
        assert " INFO concoord: " in hosts.log(2)
        assert "concoord_server" not in hosts.log(2)


@pytest.mark.long
@pytest.mark.parametrize("seconds", [0, 0.005])
def test_leader_with_a_slow_worker_hands_over_and_is_named(tmp_path, seconds):
    with Hosts(tmp_path / "hosts", size=3, interval=None) as hosts:
        hosts.open()
        slow, items = hosts.leader(), itertools.count()
        gauge = 'concoord_host_fault{cause="slow_worker"}'

        def work_until_named():
            for _ in range(20):
                hosts.keeper.work(next(items), seconds)
            return hosts.leader() != slow and hosts.metrics(slow)[gauge]

        with slowed_children(hosts.replicas[slow].pid):
            hosts.until(work_until_named)
        assert "its worker is slower than the others" in hosts.log(slow)
        hosts.until(lambda: not hosts.faults())


@pytest.mark.long
def test_equal_hosts_get_no_fault_under_light_or_full_load(tmp_path):
    """This needs an idle machine, since other load would make the replicas unequally fast.

    The simulation tests the same fact on any machine.
    """
    with Hosts(tmp_path / "hosts", size=3, interval=None) as hosts:
        hosts.open()

        def call(pause):
            end = time.monotonic() + 6
            while time.monotonic() < end:
                hosts.keeper.stamp()
                time.sleep(pause)

        call(0.004)
        with ThreadPoolExecutor(16) as threads:
            list(threads.map(call, [0] * 16))
        assert not [n for n in range(3) if "slower than the others" in hosts.log(n)]


@pytest.mark.long
def test_replica_that_returns_beside_a_slow_one_delays_nothing_and_is_not_blamed(tmp_path):
    with Hosts(tmp_path / "hosts", size=3, interval=None) as hosts:
        hosts.open()
        slow, returning = (n for n in range(3) if n != hosts.leader())

        def longest_call(seconds):
            longest, end = 0, time.monotonic() + seconds
            while (start := time.monotonic()) < end:
                hosts.keeper.work(start, 0.01)
                longest = max(longest, time.monotonic() - start)
                time.sleep(0.02)
            return longest

        with slowed_children(hosts.replicas[slow].pid):
            hosts.kill(returning)
            longest_call(20)
            hosts.launch(returning, "replica", "-b", hosts.bootstrap)
            assert longest_call(20) < 1.5
        assert "by a factor" not in hosts.log(returning)


@pytest.mark.long
def test_long_read_excuses_a_worker_only_until_it_could_catch_up(tmp_path):
    with Hosts(tmp_path / "hosts", size=3, interval=None) as hosts, ThreadPoolExecutor() as threads:
        hosts.open()
        session = hosts.enter_context(closing(concoord.Session(hosts.bootstrap, reads="followers")))
        read = threads.submit(concoord.proxy_for(Timekeeper)(session=session).ponder, 5)
        while not read.done():
            hosts.keeper.work(0, 0.005)
        read.result()
        assert not [n for n in range(3) if "slower than the others" in hosts.log(n)]

        followers = [n for n in range(3) if n != hosts.leader()]

        def work_until_named():
            hosts.keeper.work(0, 0.005)
            return all("slower than the others" in hosts.log(n) for n in followers)

        first, second = (slowed_children(hosts.replicas[n].pid) for n in followers)
        with first, second:
            hosts.until(work_until_named)


@pytest.mark.long
def test_timers_keep_the_pace_of_two_slow_followers(tmp_path):
    with Hosts(tmp_path / "hosts", size=3, interval=None) as hosts:
        hosts.open()
        leader = hosts.leader()
        first, second = (slowed_children(hosts.replicas[n].pid) for n in range(3) if n != leader)
        with first, second:
            hosts.keeper.tick(0.03)
            # If the leader did not slow its timers, the followers would now be 30 s behind.
            time.sleep(9)
            hosts.kill(leader)
            start = time.monotonic()
            hosts.keeper.stamp()
            assert time.monotonic() - start < 10


def test_read_that_a_stalled_follower_has_not_begun_goes_elsewhere(tmp_path):
    with Hosts(tmp_path / "hosts", "--apply-timeout=300", size=3, interval=None) as hosts:
        hosts.open()
        session = hosts.enter_context(closing(concoord.Session(hosts.bootstrap, reads="followers")))
        keeper = concoord.proxy_for(Timekeeper)(session=session)
        (worker,) = children_of(hosts.replicas[(hosts.leader() + 1) % 3].pid)
        os.kill(worker, signal.SIGSTOP)
        try:
            assert [keeper.count_rings() for _ in range(20)] == [0] * 20
        finally:
            os.kill(worker, signal.SIGCONT)


@pytest.mark.long
def test_clock_shows_that_two_replicas_have_drifted_apart(tmp_path):
    require(f"/usr/lib/{FAKETIME}")
    library = next(Path("/usr/lib").glob(FAKETIME))
    fast_clock = (
        "env",
        f"LD_PRELOAD={library}",
        # A clock that is half a second ahead when its replica joins is ignored instead.
        "FAKETIME=+0 x1.04",
        "FAKETIME_DONT_FAKE_MONOTONIC=1",
    )
    with Hosts(tmp_path / "hosts", size=2, interval=None) as hosts:
        hosts.output("key", "show")
        hosts.launch(0, "replica", "-o", "timekeeper.Timekeeper", "-b", hosts.bootstrap)
        hosts.serve([1], "-o", "timekeeper.Timekeeper", program=[*fast_clock, *CONCOORD])
        behind, ahead = hosts.addresses
        hosts.until(lambda: f"behind {ahead}" in hosts.ask("clock"), seconds=200)
        clocks = {it["address"]: it["ahead_seconds"] for it in hosts.json("clock")["clocks"]}
        assert clocks[behind] < -1 < clocks[ahead]


@pytest.mark.long
def test_reset_brings_the_time_back_after_all_clocks_were_ahead(tmp_path):
    clock = tmp_path / "clock"
    with Hosts(tmp_path / "hosts", size=3) as hosts:
        hosts.environment["CONCOORD_TEST_CLOCK"] = str(clock)
        hosts.open()
        assert "nothing to reset" in hosts.ask("clock", "reset")
        hosts.keeper.work("before")
        before = hosts.archived()
        clock.write_text(str(30 * DAY * 1000))
        hosts.until(lambda: hosts.keeper.stamp()[0] > time.time() + 29 * DAY)
        _, monotonic = hosts.keeper.stamp()
        with Lock(session=hosts.session) as token:
            future = hosts.archived()
        clock.write_text("0")
        hosts.restart("-o", "timekeeper.Timekeeper")

        hosts.until(lambda: "time_ahead" in dict(hosts.faults()).values())
        assert "TIME AHEAD" in hosts.ask("clock")
        admin = tmp_path / "admin"
        hosts.output("key", "client", "admin", "--admin", "*", "-o", admin)
        assert hosts.run("clock", "reset", "-b", hosts.bootstrap, "--key", admin).returncode != 0
        assert hosts.json("clock", "reset")["back_seconds"] == pytest.approx(30 * DAY, abs=600)

        for _ in range(2):
            for read in hosts.keeper.peek, hosts.keeper.stamp:
                wall, later = read()
                assert wall == pytest.approx(time.time(), abs=600)
                assert later >= monotonic
                monotonic = later
            hosts.keeper.work("after")
            hosts.archived()
            hosts.restart("-o", "timekeeper.Timekeeper")
        hosts.keeper.ring_in(0.1)
        hosts.until(hosts.keeper.count_rings)
        with Lock(session=hosts.session) as later_token:
            assert later_token > token

        indexes = [point["index"] for point in hosts.points()]
        assert indexes == sorted(indexes)
        saved = ["objects", "show", "Timekeeper", "--state", "--path=items", "--backup", hosts.url]
        assert "after" in hosts.output(*saved)
        assert "after" not in hosts.output(*saved, "--at", before)
        assert "after" not in hosts.output(*saved, "--at", future)
        history = hosts.ask("objects", "history", "Timekeeper", "--json", "--since", "1h")
        assert json.dumps("after") in history
        hosts.compare()


def test_rule_is_set_again_after_a_reset_if_its_due_time_passes_on_the_way(monkeypatch):
    now_ms = 1_800_000_000_000
    monkeypatch.setattr(hosted_schedule, "_now_ms", lambda: now_ms)
    monkeypatch.setattr(hosted_schedule, "_rewound_ms", lambda: DAY * 1000)
    schedule = hosted_schedule.Schedule()
    schedule.rule = {"every": 1}
    schedule.due_ms = now_ms + DAY * 1000
    assert not schedule.define({"every": 1}, now_ms)
    schedule.due_ms = now_ms + 1000
    assert schedule.define({"every": 1}, now_ms - 5000)


@pytest.mark.long
def test_rule_of_a_schedule_can_be_set_again_after_a_reset(tmp_path, monkeypatch):
    def after_on_a_slow_link(rule, time_ms):
        time.sleep(0.02)
        return after(rule, time_ms)

    after = StoredRule.after
    monkeypatch.setattr(StoredRule, "after", after_on_a_slow_link)
    clock = tmp_path / "clock"
    with Hosts(tmp_path / "hosts", size=1, interval=None) as hosts:
        hosts.environment["CONCOORD_TEST_CLOCK"] = str(clock)
        clock.write_text(str(DAY * 1000))
        hosts.open("-o", "concoord.object.schedule.Schedule")
        for name in "same", "other":
            Schedule(session=hosts.session, name=name, every=1).take().complete()
        Schedule(session=hosts.session, name="same").take().release()
        Schedule(session=hosts.session, name="rapid", every=0.001).take().complete()
        clock.write_text("0")
        hosts.restart()
        hosts.until(hosts.faults)
        hosts.ask("clock", "reset")
        for name, every in ("same", 1), ("other", 2), ("rapid", 0.001):
            schedule = Schedule(session=hosts.session, name=name, every=every)
            assert schedule.next_due().timestamp() == pytest.approx(time.time(), abs=600)
            schedule.take().complete()
            schedule.pause()
            schedule.resume()


@pytest.mark.long
def test_status_does_not_blame_the_others_for_a_replica_that_is_cut_off():
    require("root", "nft")
    with concoord.testing.Cluster(durable=True, separate_hosts=True) as cluster:
        cut_off = cluster.replicas.index(cluster.leader) - 1
        cluster.partition([cut_off % 3], [(cut_off + 1) % 3, (cut_off + 2) % 3])
        expected = {
            "address": cluster.replicas[cut_off].address,
            "cause": "not_ready",
            "text": "it has no contact with the leader; the other replicas serve calls",
        }
        until(lambda: "quorum lost" in cluster.replicas[cut_off].log)
        until(lambda: cluster.status()["health"]["faults"] == [expected])


@pytest.mark.long
def test_cut_link_is_named_and_allows_no_force_solo():
    require("root", "nft")
    with concoord.testing.Cluster(durable=True, separate_hosts=True) as cluster:
        leader = cluster.replicas.index(cluster.leader)
        cut_off = cluster.replicas[leader - 1]
        cluster.partition([leader], [leader - 1])

        def find_faults():
            faults = cluster.status()["health"]["faults"]
            return any(it["cause"] == "broken_link" for it in faults) and faults

        faults = {it["address"]: it["text"] for it in until(find_faults)}
        assert f"the leader {cluster.replicas[leader].address} is cut" in faults[cut_off.address]
        assert "force-solo" not in str(cluster.status())
        forcing = [*CONCOORD, "force-solo", "--yes", "-b", cut_off.address]
        assert subprocess.run(forcing, check=False).returncode != 0
        assert cluster.status()["recovery_epoch"] == 0
