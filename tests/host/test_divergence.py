"""If objects differ between replicas, `status` reports them, and followers are repaired.

No replica has to leave the cluster for that.
"""

from __future__ import annotations

import contextlib
import re
import shutil
import subprocess
import sys
import threading
import urllib.request

import lockers
import patterns
import pytest
import seats
import support.cluster
from support.cluster import DURABLE
from support.waiting import until

import concoord
from concoord.exception import ObjectCrashedError
from concoord.proxy import Counter
from concoord.testing import Cluster

Locker = concoord.proxy_for(lockers.Locker)
Seats = concoord.proxy_for(seats.Seats)
Answers = concoord.proxy_for(patterns.Answers)
Shelf = concoord.proxy_for(patterns.Shelf)

OFTEN = ["--compare-every", "250ms"]

EQUAL = ["PureCache", "Sets", "Clock", "Randomness", "Blas"]
IN_THE_PROCESS = [
    "GlobalCounter",
    "ClassCounter",
    "Iterator",
    "MutableDefault",
    "SharedDefault",
    "Finalizer",
    # The first call imports `numpy.random`, and the import seeds it equally on all replicas. It
    # differs only once one replica has restarted.
    "NumpyGenerator",
]
DIFFERENT = [
    *IN_THE_PROCESS,
    "Environment",
    "File",
    "CompiledRandomness",
    "ReadThatWrites",
]
# These patterns may or may not differ. Two workers may happen to use the same memory addresses, and
# a checkpoint empties the weak set.
EITHER = ["Address", "SetOfInstances", "GlobalWeakSet"]


@pytest.fixture
def unchecked_reads(monkeypatch):
    """Turn off the test cluster's check that read-only methods change nothing."""
    monkeypatch.setattr(concoord.testing, "CHECK_READONLY", "UNUSED")


def metric(replica, name):
    with urllib.request.urlopen(f"http://{replica.address}/metrics") as page:
        values = re.findall(rf"\n{name}(?:{{.*}})? (\S+)", page.read().decode())
    return sum(map(float, values))


def member_ids(cluster):
    return {member["id"] for member in cluster.status()["members"]}


def await_equal_copies(cluster):
    """Wait until all workers have run the committed calls, and no repair has followed."""

    def repairs():
        return [metric(it, "concoord_repairs_total") for it in cluster.replicas if it.alive]

    def reported(field):
        return [member.get(field, 0) for member in cluster.status()["members"]]

    def is_quiet():
        before = repairs()
        # A repair starts a new worker. Calls that still wait for that worker have not been compared
        # yet, so wait until all replicas have applied them.
        committed = max(reported("committed"))
        until(lambda: min(reported("applied")) >= committed)
        # Wait long enough for another repair: repairs are at most four comparison intervals apart.
        threading.Event().wait(2)
        are_all_ready = all(reported("ready"))
        return are_all_ready and repairs() == before

    until(is_quiet)


@contextlib.contextmanager
def counting(cluster):
    """Increment a counter throughout the block, and check that no call fails or runs twice."""
    results, is_over = [], threading.Event()

    def count():
        with Counter(cluster.address, name="bystander") as counter:
            while not is_over.wait(0.05):
                counter.increment()
                results.append(counter.getvalue())
        results.append("ended")

    thread = threading.Thread(target=count)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
    assert results == [*range(1, len(results)), "ended"]


@pytest.mark.long
@pytest.mark.usefixtures("unchecked_reads")
def test_each_pattern_is_equal_or_refused_or_named_and_repaired(monkeypatch, tmp_path):
    names = [*EQUAL, *DIFFERENT, *EITHER, "Thread"]
    for name in "first", "second":
        (tmp_path / name).write_text(name)
    monkeypatch.setenv("PATTERN_FILE", str(tmp_path / "first"))
    classes = [getattr(patterns, name) for name in names]
    with Cluster(3, classes, options=OFTEN) as cluster, Counter(cluster.address) as first:
        objects = {
            cls.__name__: concoord.proxy_for(cls)(session=first.session, name="a")
            for cls in classes
        }
        with pytest.raises(RuntimeError, match="thread"):
            objects.pop("Thread").write()
        for name in [*EQUAL, *IN_THE_PROCESS]:
            objects[name].write()
        monkeypatch.setenv("PATTERN_FILE", str(tmp_path / "second"))
        monkeypatch.setenv("PATTERN_HOST", "other")
        next(it for it in cluster.replicas if it is not cluster.leader).restart()
        members = member_ids(cluster)

        def is_named(name):
            if name == "ReadThatWrites":
                objects[name].look_up()
            objects[name].write()
            found = cluster.status()["differences"]
            return any(it["class"] == f"patterns.{name}" and it["name"] == "a" for it in found)

        with counting(cluster):
            for name in [*EQUAL, *EITHER]:
                objects[name].write()
            for name in DIFFERENT:
                until(lambda name=name: is_named(name))
            await_equal_copies(cluster)
        named = {it["class"].removeprefix("patterns.") for it in cluster.status()["differences"]}
        assert named - set(EITHER) == set(DIFFERENT)
        assert member_ids(cluster) == members

        values = {name: each.read() for name, each in objects.items()}
        for _ in range(2):
            leader = cluster.leader
            leader.kill()
            assert {name: each.read() for name, each in objects.items()} == values
            leader.restart()


def test_different_answer_is_named_and_repaired(monkeypatch):
    # Compare stored objects rarely, so that the comparison of results finds the difference first.
    rarely = ["--compare-every", "1h"]
    with Cluster(2, "seats.Seats", options=rarely) as cluster, Seats(cluster.address) as booking:
        leader, diverging = cluster.replicas
        monkeypatch.setenv("SEATS", "5")
        diverging.restart()
        members = member_ids(cluster)
        assert cluster.status()["differences"] == []
        assert [booking.take(), booking.take()] == ["ok", "full"]

        until(lambda: "has taken the leader's state at entry" in diverging.log)
        assert re.search("objects diverged from .* a call of seats.Seats.take", diverging.log)
        command = [sys.executable, "-m", "concoord", "status", "-b", leader.address]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
        assert re.search(f"DIFFERENCE  {diverging.address}, .* seats.Seats", done.stdout)
        assert metric(leader, "concoord_differences") >= 1
        assert metric(diverging, "concoord_repairs_total") >= 1
        assert member_ids(cluster) == members


@pytest.mark.long
def test_method_whose_answers_always_differ_costs_no_member_and_no_write():
    with Cluster(3, patterns.Answers, options=OFTEN) as cluster, Answers(cluster.address) as it:
        members = member_ids(cluster)
        followers = [replica for replica in cluster.replicas if replica is not cluster.leader]
        with counting(cluster):
            while min(metric(replica, "concoord_repairs_total") for replica in followers) < 2:
                it.create()
            await_equal_copies(cluster)
        assert member_ids(cluster) == members
        ids = it.all_ids()
        cluster.leader.kill()
        assert it.all_ids() == ids


@pytest.mark.long
@pytest.mark.usefixtures("unchecked_reads")
def test_look_up_in_a_defaultdict_undoes_no_deposit():
    with Cluster(3, patterns.Answers, options=OFTEN) as cluster, Answers(cluster.address) as bank:
        # The read adds the key only in memory, and a checkpoint before the deposit may drop it
        # again. So repeat both calls until the deposit succeeds.
        def deposit():
            bank.balance("bob")
            with contextlib.suppress(KeyError):
                return bank.deposit("bob", 100)

        assert until(deposit) == 100
        until(lambda: cluster.status()["differences"])
        await_equal_copies(cluster)
        cluster.leader.kill()
        assert bank.balance("bob") == 100


@pytest.mark.long
@pytest.mark.usefixtures("unchecked_reads")
def test_report_names_the_read_that_has_filled_a_cache_at_the_leader():
    with Cluster(2, patterns.ReadThatWrites, options=OFTEN) as cluster:
        with concoord.proxy_for(patterns.ReadThatWrites)(cluster.address) as cached:

            def find_report():
                cached.look_up()
                cached.write()
                return next((it for it in cluster.status()["differences"] if it["reads"]), None)

            report = until(find_report)
        assert report["reads"] == ["look_up"]
        assert set(report["methods"]) <= {"write"}
        sentences = "read-only methods of the class: look_up. A read may fill a cache"
        assert sentences in report["text"]
        until(lambda: any(sentences in replica.log for replica in cluster.replicas))


@pytest.mark.long
def test_object_that_cannot_be_pickled_stops_no_repair_of_others():
    with Cluster(3, lockers.Locker, options=OFTEN) as cluster, Locker(cluster.address) as unsaved:
        session = unsaved.session
        others = [Locker(session=session, name=name) for name in ("small", "large", "steady")]
        small, large, steady = others
        large.grow()
        steady.grow()
        unsaved.open_counter()
        assert unsaved.next_ticket() == 0
        until(lambda: all("can't be pickled" in replica.log for replica in cluster.replicas))
        members = member_ids(cluster)
        leader = cluster.leader
        followers = [replica for replica in cluster.replicas if replica is not leader]

        def named():
            return {difference["name"] for difference in cluster.status()["differences"]}

        def state():
            rows = session.find(lockers.Locker.by_code)
            return [it.contents() for it in others], [(row.name, row.key) for row in rows]

        steady.grow()
        with session.transaction():
            small.scramble()
            large.scramble()
        expected = state()
        until(lambda: all("has taken the leader's objects" in it.log for it in followers))
        assert {"small", "large"} >= named() > set()
        assert member_ids(cluster) == members
        repairs = [metric(it, "concoord_repairs_total") for it in followers]
        # Wait long enough for another repair: repairs are at most four comparison intervals apart.
        threading.Event().wait(2)
        assert [metric(it, "concoord_repairs_total") for it in followers] == repairs

        leader.kill()
        assert state() == expected
        assert unsaved.next_ticket() == 1
        cluster.advance(hours=1)
        assert until(small.rings) == [small.contents()[0]]

        unsaved.close_counter()
        leader.restart()
        await_equal_copies(cluster)
        cluster.leader.kill()
        assert state() == expected


@pytest.mark.long
def test_follower_that_serves_no_clients_is_not_forced_beside_a_leader():
    with Cluster(3, lockers.Locker, options=OFTEN) as cluster, Locker(cluster.address) as unsaved:
        follower = next(it for it in cluster.replicas if it is not cluster.leader)
        unsaved.open_counter()
        unsaved.scramble()
        until(lambda: "has taken the leader's objects" in follower.log)
        command = [sys.executable, "-m", "concoord", "force-solo", "--yes", "-b", follower.address]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
        assert (done.returncode, "answers, and has a leader" in done.stderr) == (8, True)


@pytest.mark.long
def test_save_that_fails_only_at_the_leader_is_no_difference(monkeypatch):
    with Cluster(2, lockers.Locker, options=OFTEN) as cluster, Locker(cluster.address) as locker:
        other, unable = cluster.replicas
        monkeypatch.setenv(lockers.UNSAVED, "1")
        unable.restart()
        monkeypatch.delenv(lockers.UNSAVED)
        other.restart()
        assert cluster.leader is unable
        locker.add_fragile()
        until(lambda: "not on this host" in unable.log)
        locker.grow()
        # Wait for several comparisons of the replicas.
        threading.Event().wait(2)
        assert cluster.status()["differences"] == []


@pytest.mark.usefixtures("unchecked_reads")
def test_repair_keeps_all_records_of_an_object_that_cannot_be_pickled():
    with Cluster(2, lockers.Locker, options=OFTEN) as cluster, Locker(cluster.address) as unsaved:
        other = Locker(session=unsaved.session, name="other")
        leader = cluster.leader
        (follower,) = (replica for replica in cluster.replicas if replica is not leader)
        unsaved.open_counter()
        until(lambda: "can't be pickled" in follower.log)
        unsaved.scramble()
        until(lambda: "has taken the leader's objects" in follower.log)
        other.scramble()
        expected = other.contents()
        # Wait for two more repairs, because the first may have begun before the last call.
        repairs = metric(follower, "concoord_repairs_total")
        until(lambda: metric(follower, "concoord_repairs_total") >= repairs + 2)

        leader.kill()
        assert other.contents() == expected
        code, notes, _ = unsaved.contents()
        assert notes == [code]
        keys = {row.key for row in unsaved.session.find(lockers.Locker.by_code)}
        assert keys == {(code,), (expected[0],)}


@pytest.mark.long
def test_no_restart_replaces_compared_objects_beside_one_that_cannot_be_pickled(tmp_path):
    with support.cluster.Cluster(tmp_path, DURABLE, "--compare-every=250ms") as site:
        shutil.copy(lockers.__file__, tmp_path)
        site.serve([0], "-o", "lockers.Locker")
        session = site.enter_context(contextlib.closing(concoord.Session(site.bootstrap)))
        unsaved, small, large = (Locker(session=session, name=it) for it in ("a", "b", "c"))
        file = tmp_path / "0" / "partial"

        def state():
            rows = session.find(lockers.Locker.by_code)
            return small.contents(), large.contents(), [(row.name, row.key) for row in rows]

        unsaved.open_counter()
        assert site.run("snapshot", "save", "refused", "-b", site.bootstrap).returncode != 0
        large.grow()
        for ticket in range(2):
            assert unsaved.next_ticket() == ticket
            small.scramble()
            large.scramble()
            expected = state()
            code = large.contents()[0].encode()
            site.until(lambda code=code: file.exists() and code in file.read_bytes())
            if ticket == 0:
                with pytest.raises(ObjectCrashedError):
                    small.crash()
            else:
                site.restart("-o", "lockers.Locker")
            assert state() == expected

        unsaved.close_counter()
        site.until(lambda: not file.exists())
        site.restart("-o", "lockers.Locker")
        assert state() == expected


@pytest.mark.long
def test_single_replica_names_a_call_that_it_repeats_otherwise():
    with Cluster(1, patterns.Answers) as cluster, Answers(cluster.address) as shop:
        shop.create()
        with pytest.raises(ObjectCrashedError):
            shop.crash()
        found = until(lambda: cluster.status()["differences"])[0]
        assert (found["kind"], found["methods"]) == ("repeated_answer", ["create"])
        assert len(shop.all_ids()) == 1


def test_read_sees_the_present_time():
    with Cluster(1, patterns.Answers) as cluster, Answers(cluster.address) as offer:
        offer.start(0.5)
        until(lambda: not offer.is_valid(), 10)


@pytest.mark.long
def test_loading_does_not_count_towards_the_limit_of_a_call():
    cluster = Cluster(1, patterns.Shelf, durable=True, options=["--apply-timeout", "1"])
    with cluster, Shelf(cluster.address, name="large") as shelf:
        assert shelf.sell(1) == [1]
        cluster.replicas[0].stop()
        cluster.restart()
        assert shelf.sell(2) == [1, 2]
