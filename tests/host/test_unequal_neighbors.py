"""A class that is not deterministic changes neither the events nor the timers of another class."""

from __future__ import annotations

import contextlib

import pytest
from faulty import Unsavable
from support.cluster import DURABLE, NEVER_ALONE, Cluster
from support.frames import CallInfo, WorkerProcess
from support.paths import CLASSES
from unequal_neighbors import Audit, Wallet

import concoord
from concoord.exception import EventsLostError

AUDIT = "unequal_neighbors.Audit"
WALLET = "unequal_neighbors.Wallet"

DRAWN_IN_VERSION_4 = "1dabefa5d68dd18ebaa6e0134841ad8d794ecd81774d4c23b5f65c362abb9fe8"


@pytest.fixture
def cluster(tmp_path):
    """Three replicas whose workers know their own numbers. Only answers are compared."""
    with Cluster(tmp_path, DURABLE, NEVER_ALONE, "--compare-every=1h") as cluster:
        cluster.environment["PYTHONPATH"] = str(CLASSES)
        for n in range(3):
            cluster.environment["NEIGHBOR_HOST"] = str(n)
            cluster.start(WALLET, 1, "-o", AUDIT, "-o", "faulty.Unsavable")
        yield cluster


def take(reader, last):
    """Return the values of the events up to `last`."""
    values = []
    while last not in values:
        event = reader.next(timeout=60)
        assert event, f"the events after {values} are missing"
        values.append(event.value)
    return values


@pytest.mark.parametrize("acts_at_leader", [False, True])
def test_events_and_draws_are_the_same_everywhere_and_after_a_failover(cluster, acts_at_leader):
    leader = cluster.leader()
    hosts = [str(n) for n in range(3) if (n == leader) == acts_at_leader]
    with (
        concoord.open(cluster.bootstrap) as db,
        concoord.Session(cluster.bootstrap, reads="followers") as at_followers,
    ):
        wallet = db.get(Wallet, "ann")
        wallet.book()
        readers = [concoord.events(wallet, after=0), db.events(Wallet, after=0)]
        with db.transaction():
            db.get(Audit, "log").act(hosts, events=3, timers=20)
            wallet.draw_later(0, count=2)
            for _ in range(4):
                wallet.book()
        # A repair would hide a difference, and no test can be sure to be faster. But the positions
        # show on any machine whether they count the events of the other class.
        for reader in readers:
            assert take(reader, 5) == [1, 2, 3, 4, 5]
        positions = [reader.position for reader in readers]
        assert positions == [5, 5]
        tokens = cluster.until(lambda: len(drawn := wallet.drawn()) == 2 and drawn)
        assert len(set(tokens)) == 2
        assert [at_followers.get(Wallet, "ann").drawn() for _ in range(4)] == [tokens] * 4

        cluster.kill(leader)
        for _ in range(5):
            wallet.book()
        # The error comes if the leader has died after a comparison, and before the repair.
        with contextlib.suppress(EventsLostError):
            for reader in [*readers, concoord.events(wallet, after=positions[0])]:
                assert take(reader, 10) == [6, 7, 8, 9, 10]
        assert wallet.drawn() == tokens
        assert at_followers.get(Wallet, "ann").drawn() == tokens


@pytest.mark.parametrize("acts_at_leader", [False, True])
def test_readers_continue_after_a_failover_if_no_timer_was_due(cluster, acts_at_leader):
    leader = cluster.leader()
    hosts = [str(n) for n in range(3) if (n == leader) == acts_at_leader]
    with concoord.open(cluster.bootstrap) as db:
        wallet = db.get(Wallet, "ann")
        readers = [concoord.events(wallet, after=0), db.events(Wallet, after=0)]
        db.get(Audit, "log").act(hosts, events=3)
        wallet.book()
        assert [take(reader, 1) for reader in readers] == [[1], [1]]

        cluster.kill(leader)
        wallet.book()
        wallet.book()
        readers.append(concoord.events(wallet, after=readers[0].position))
        assert [take(reader, 3) for reader in readers] == [[2, 3]] * 3


@pytest.mark.parametrize("acts_at_leader", [False, True])
def test_readers_get_an_error_if_delayed_timers_may_have_reordered_events(cluster, acts_at_leader):
    leader = cluster.leader()
    followers = [n for n in range(3) if n != leader]
    hosts = [str(n) for n in ([leader] if acts_at_leader else followers)]
    with concoord.open(cluster.bootstrap) as db:
        # Beside an object that can't be pickled, the followers stay diverged.
        db.get(Unsavable).store_lambda()
        reader = db.events(Wallet)
        with db.transaction():
            db.get(Audit, "log").act(hosts, timers=20)
            db.get(Wallet, "ann").book_later()
        db.get(Wallet, "bob").book()
        cluster.until(lambda: all("objects diverged" in cluster.log(n) for n in followers))
        assert {reader.next(timeout=60).name for _ in range(2)} == {"ann", "bob"}

        cluster.kill(leader)
        db.get(Wallet, "bob").book()
        with pytest.raises(EventsLostError):
            reader.next(timeout=60)
        with pytest.raises(EventsLostError):
            db.events(Wallet, after=reader.position)
        new_reader = db.events(Wallet)
        db.get(Wallet, "bob").book()
        assert take(new_reader, 3) == [3]


def test_follower_whose_timers_have_stopped_leaves_service_until_its_repair(cluster):
    follower = (cluster.leader() + 1) % 3
    with concoord.open(cluster.bootstrap) as db:
        # No answer differs. But the leader has no timers, so it proposes no entry that fires them.
        db.get(Audit, "log").act([str(follower)], timers=20)
        db.get(Wallet, "ann").book()
        cluster.until(lambda: "has taken the leader's state" in cluster.log(follower))
    log = cluster.log(follower)
    assert "a timer or a removal" in log
    assert "this replica refuses calls until it has taken the leader's state" in log


@contextlib.contextmanager
def workers(monkeypatch, version):
    """Start the workers of the hosts "quiet" and "busy"."""
    with contextlib.ExitStack() as stack:
        started = []
        for host in "quiet", "busy":
            monkeypatch.setenv("NEIGHBOR_HOST", host)
            started.append(stack.enter_context(WorkerProcess(WALLET, AUDIT, version=version)))
        yield started


def act(timers):
    return "act", (["busy"],), {"timers": timers}, CallInfo(of=AUDIT)


@pytest.mark.parametrize("timers", [1, 20])
def test_timers_have_the_same_numbers_and_draws_beside_other_timers(monkeypatch, timers):
    def run(worker):
        worker.apply(act(timers), ("draw_later", (1, 10)))
        worker.apply(act(0), clock_ms=1000)
        for clock_ms in range(1001, 1040):
            worker.apply(("turn of 1",), clock_ms=clock_ms)
        return worker.read("drawn"), worker.read("timer_numbers")

    with workers(monkeypatch, version=5) as (quiet, busy):
        assert run(busy) == run(quiet)
        assert len(set(quiet.read("drawn"))) == 10


def test_timer_waits_for_the_earlier_timers_of_another_class_and_that_is_reported(monkeypatch):
    with workers(monkeypatch, version=5) as (quiet, busy):
        for worker in quiet, busy:
            worker.apply(act(20), ("draw_later", (1,)))
            worker.apply(act(0), clock_ms=1000)
        assert (len(quiet.read("drawn")), len(busy.read("drawn"))) == (1, 0)
        assert (quiet.steps_with_timers_left, len(busy.steps_with_timers_left)) == ([], 1)
        busy.apply(("turn of 100",), clock_ms=1001)
        assert busy.read("drawn") == quiet.read("drawn")


def test_timers_of_two_classes_have_different_numbers(monkeypatch):
    with workers(monkeypatch, version=5) as (_, busy):
        busy.apply(act(5), ("draw_later", (1, 5)))
        numbers = busy.read("timer_numbers")
        busy.of = AUDIT
        numbers += busy.read("timer_numbers")
        assert len(set(numbers)) == 10


def test_version_4_keeps_its_numbers_entries_and_draws(monkeypatch):
    with workers(monkeypatch, version=4) as (_, busy):
        busy.apply(act(20), ("draw_later", (1,)))
        busy.apply(act(0), clock_ms=1000)
        assert busy.read("drawn") == []
        busy.apply(("turn of 100",), clock_ms=1001)
        assert busy.read("timer_numbers") == [2**48 + 1024 + 21]
        assert busy.read("drawn") == [DRAWN_IN_VERSION_4]
        assert busy.steps_with_timers_left == []
