"""The random numbers of hosted methods depend on a secret that each cluster generates."""

import os

import pytest
from support.frames import WorkerProcess
from support.ledger_site import Site, with_method, with_migration
from support.waiting import until

import concoord
from concoord.testing import Cluster

DICE = "version4.Dice"

SECRET_BYTES, SALT_BYTES = 32, 16

DRAW = "self.add(os.urandom(8).hex())"


def results(method, secret, version=4):
    with WorkerProcess(DICE, version=version) as worker:
        worker.store.secret = secret
        return worker.call(method)


@pytest.mark.long
@pytest.mark.heavy
def test_random_values_depend_on_the_secret_from_version_4_on():
    one, other = results("draw", b"one"), results("draw", b"other")
    assert one == results("draw", b"one")
    assert not set(one) & set(other)
    assert results("draw", b"one", version=3) == results("draw", b"other", version=3)


@pytest.mark.heavy
def test_seed_fixes_random_but_not_secrets():
    one, other = results("draw_after_seed", b"one"), results("draw_after_seed", b"other")
    assert one[0] == other[0] == results("draw_after_seed", b"", version=3)[0]
    assert one[1] != other[1]


def test_no_record_has_the_secret():
    with WorkerProcess("version4.Keeper") as worker:
        worker.store.secret = secret = os.urandom(32)
        worker.call("keep", "urandom")
        records = worker.snapshot()["version4.Keeper"].values()
        assert not any(secret in value for _, value in records)


def test_each_cluster_has_a_secret_of_its_own():
    def secret():
        with Cluster(1, DICE) as cluster, concoord.connect(cluster.address) as dice:
            return dice.secret()

    one, other = secret(), secret()
    assert len(one) == len(other) == SECRET_BYTES + SALT_BYTES
    assert one[:SECRET_BYTES] != other[:SECRET_BYTES]


def test_reads_at_two_replicas_draw_different_values():
    def peek():
        with WorkerProcess(DICE) as worker:
            worker.store.secret = b"one"
            return worker.read("peek")

    assert peek() != peek()


@pytest.mark.long
def test_joined_restarted_and_migrating_workers_have_the_same_secret(site: Site):
    site.form(3)
    with concoord.connect(site.address()) as ledger:
        assert concoord.create(ledger)
    source = with_method("draw(self)", DRAW)
    site.upgrade(with_migration(DRAW, source=source))
    with concoord.connect(site.address()) as ledger:
        ledger.draw()
        drawn = ledger.all()
    assert len(set(drawn)) == 2
    # The last call is not in a checkpoint yet, so each restarted replica runs it again. Reads from
    # followers then show whether every replica has drawn the same value.
    for number in range(3):
        site.kill(number)
        site.start(number)
        with concoord.connect(site.address() + "?reads=followers") as ledger:
            assert all(ledger.all() == drawn for _ in range(10))
    until(site.has_equal_digests)
