"""`status` and the metrics announce the end of a token, and name the clients that are refused."""

import json
from contextlib import closing

import pytest
from support.cluster import Cluster

import concoord
from concoord.proxy import Counter


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, size=1) as cluster:
        cluster.serve([0], "-o", "concoord.object.counter.Counter")
        yield cluster


def create_token(cluster, name, *options):
    cluster.output("key", "client", name, "--call", "Counter/*", *options, "-o", name)


def call(cluster, name):
    return cluster.run("call", "increment", "--key", name, "-b", cluster.bootstrap).returncode


def ending(cluster, *options):
    tokens = json.loads(cluster.ask("status", "--json", *options))["tokens"]
    return [it["client"] for it in tokens["ending"]]


def test_token_that_ends_within_two_weeks_is_announced_until_it_is_renewed(cluster):
    for name, time in ("web", "3d"), ("nightly", "12d"), ("later", "15d"), ("revoked", "1d"):
        create_token(cluster, name, "--expires", time)
        assert call(cluster, name) == 0
    cluster.ask("key", "revoke", "revoked")
    cluster.until(lambda: ending(cluster) == ["web", "nightly"])
    assert "\nTOKEN ENDS  client nightly is locked out in 12 days, at 20" in cluster.ask("status")
    assert cluster.metrics(0)["concoord_ending_tokens"] == 2
    assert ending(cluster, "--key", "nightly") == ["nightly"], "it may not read all objects"

    with closing(concoord.Session(f"{cluster.bootstrap}?key={cluster.folder}/web")) as session:
        Counter(session=session).increment()
        for name in "web", "nightly":
            create_token(cluster, name, "--expires", "90d")
            assert call(cluster, name) == 0
        cluster.until(lambda: ending(cluster) == ["web"])
    cluster.until(lambda: cluster.metrics(0)["concoord_ending_tokens"] == 0)
    assert "TOKEN" not in cluster.ask("status")


def test_refused_client_is_named_until_it_connects_again(cluster):
    create_token(cluster, "web", "--expires", "1s")
    cluster.until(lambda: call(cluster, "web") == 8)
    (refused,) = cluster.status()["tokens"]["refused"]
    assert (refused["client"], refused["cause"]) == ("web", "expired")
    line = cluster.ask("status").splitlines()[1]
    assert line.startswith("REFUSED  client web from ")
    assert line.endswith(" ago: its token has expired")
    assert cluster.metrics(0)["concoord_refused_clients"] == 1

    create_token(cluster, "web")
    assert call(cluster, "web") == 0
    assert cluster.status()["tokens"] == {"ending": [], "refused": []}
    assert cluster.metrics(0)["concoord_refused_clients"] == 0


def test_client_with_another_key_is_named_by_its_address(cluster):
    cluster.output("key", "show", "--key", "other.keys")
    create_token(cluster, "web", "--key", "other.keys")
    cluster.environment["CONCOORD_FORCE_TLS"] = "1"
    assert call(cluster, "web") == 8
    (refused,) = cluster.until(lambda: cluster.status()["tokens"]["refused"])
    assert (refused["client"], refused["cause"]) == (None, "unknown_key")
    assert refused["address"].startswith("127.")
