"""A token opens only its own cluster, and the clusters that continue its data."""

from __future__ import annotations

import json
import shutil
from typing import TYPE_CHECKING

import pytest
from support.cluster import DURABLE, NEVER_ALONE, Cluster, request
from support.dev import Api, Dev
from support.folders import OPEN
from support.servers import reserved_port

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from support.folders import Project

pytestmark = pytest.mark.cluster

COUNTER = "concoord.object.counter.Counter"
USAGE = 2


@pytest.fixture(autouse=True)
def _unused_key_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))


def with_default_key(folder: Path) -> Cluster:
    cluster = Cluster(folder, DURABLE, NEVER_ALONE)
    cluster.environment.clear()
    return cluster


@pytest.fixture
def live(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with with_default_key(tmp_path_factory.mktemp("live")) as cluster:
        yield cluster


@pytest.fixture
def other(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with with_default_key(tmp_path_factory.mktemp("other")) as cluster:
        yield cluster


def create_token(cluster: Cluster, name: str, *options: object) -> Path:
    cluster.output("key", "client", name, "--call", "*", "-o", name, *options)
    return cluster.folder / name


def opens(token: Path, cluster: Cluster, n: int = 0) -> bool:
    done = cluster.run("call", "getvalue", "--key", token, "-b", cluster.addresses[n])
    assert done.returncode == 0 or "is for another cluster" in done.stderr, done.stderr
    return done.returncode == 0


def test_token_takes_the_only_cluster_and_needs_an_address_if_there_are_two(
    live: Cluster, other: Cluster
) -> None:
    live.output("key", "show")
    unbound = create_token(live, "early")
    live.start(COUNTER)
    live.kill(0)
    of_live = create_token(live, "stopped")
    live.serve([0])
    other.start(COUNTER)

    refused = live.run("key", "client", "web", "--call", "*")
    assert (refused.returncode, refused.stdout) == (USAGE, "")
    for text in "-b", live.bootstrap, other.bootstrap:
        assert text in refused.stderr
    of_other = create_token(other, "named", "-b", other.bootstrap)
    tokens = unbound, of_live, of_other
    assert [opens(token, live) for token in tokens] == [True, True, False]
    assert [opens(token, other) for token in tokens] == [True, False, True]
    (refusal,) = other.status()["tokens"]["refused"]
    assert (refusal["client"], refusal["cause"]) == ("stopped", "other_cluster")

    other.kill(0)
    shutil.rmtree(other.folder / "0")
    assert opens(create_token(live, "alone_again"), live)


def test_cluster_with_another_key_gets_no_token(live: Cluster) -> None:
    live.output("key", "show")
    live.start(COUNTER, 1, "--key=own")
    refused = live.run("key", "client", "web", "--call", "*", "-b", live.bootstrap)
    assert "no key of this cluster" in refused.stderr
    assert not refused.stdout


def test_gateway_and_etcd_refuse_the_token_of_another_cluster(
    live: Cluster, other: Cluster
) -> None:
    other.start(COUNTER)
    foreign = create_token(other, "web").read_text().strip()
    with reserved_port() as port:
        live.start(COUNTER, 1, f"--etcd=127.0.0.1:{port}")
        own = create_token(live, "web", "-b", live.bootstrap).read_text().strip()

        def log_in(token: str) -> dict[str, object]:
            body = {"name": "web", "password": token}
            return json.loads(request(f"127.0.0.1:{port}", "POST", "/v3/auth/authenticate", body))

        live.until(lambda: "token" in log_in(own))
        assert "authentication failed" in str(log_in(foreign))
    gateway = live.gateway()
    assert Api(f"http://{gateway}", own).ask("GET", "call/Counter/getvalue") == 0
    assert Api(f"http://{gateway}", foreign).ask("GET", "status") == "401 invalid-token"
    metrics = request(gateway, "GET", "/v1/metrics", Authorization=f"Bearer {foreign}")
    assert "invalid-token" in metrics


@pytest.mark.long
def test_token_follows_its_data_through_restores_joins_restarts_and_force_solo(
    live: Cluster, other: Cluster, tmp_path_factory: pytest.TempPathFactory
) -> None:
    live.start(COUNTER)
    first = create_token(live, "first")
    live.ask("snapshot", "save", "backup")

    other.restore(live.folder / "backup", None, other.folder)
    other.start(COUNTER, 2)
    second = create_token(other, "second", "-b", other.bootstrap)
    other.restart()
    assert all(opens(first, other, n) for n in range(3))
    assert not opens(second, live), "the token of a copy must not open the original"
    other.ask("snapshot", "save", "backup")

    other.kill(0)
    other.kill(1)
    # The command is refused until the replica has noticed that it has no majority.
    other.until(lambda: other.run("force-solo", "--yes", "-b", other.addresses[2]).returncode == 0)
    assert [opens(token, other, 2) for token in (first, second)] == [True, True]

    with with_default_key(tmp_path_factory.mktemp("third")) as third:
        third.start(COUNTER)
        own = create_token(third, "own", "-b", third.bootstrap)
        assert not opens(first, third)
        third.ask("restore", other.folder / "backup", "--replace")
        third.restart()
        assert [opens(token, third) for token in (first, second, own)] == [True, True, True]


def test_token_that_the_source_has_revoked_stays_out_after_a_restore(
    live: Cluster, other: Cluster
) -> None:
    live.start(COUNTER)
    token = create_token(live, "web")
    live.ask("key", "revoke", "web")
    live.ask("snapshot", "save", "backup")
    other.start(COUNTER)
    other.ask("restore", live.folder / "backup", "--replace")
    assert "revoked" in other.run("call", "getvalue", "--key", token, "-b", other.bootstrap).stderr


def test_witness_shows_its_status_only_to_a_token_that_names_its_cluster(
    live: Cluster, other: Cluster
) -> None:
    other.start(COUNTER)
    foreign = create_token(other, "web")
    live.start(COUNTER, 2)
    live.options = (DURABLE,)
    live.serve([2], "--witness")
    own = create_token(live, "web", "-b", live.addresses[2])
    status = "status", "-b", live.addresses[2], "--key"
    assert "witness" in live.output(*status, own)
    refused = live.run(*status, foreign)
    assert "can't check the cluster" in refused.stderr
    assert not refused.stdout


@pytest.mark.long
def test_folder_is_a_cluster_of_its_own(project: Project, live: Cluster) -> None:
    project.output(OPEN + "cart.add(1)")
    live.start(COUNTER)
    assert str(project.data) in live.run("key", "client", "web").stderr
    token = create_token(live, "web", "-b", project.data)
    call = "call", "getvalue", "--class=Counter"
    assert live.output(*call, "--key", token, "-b", project.data) == "0\n"
    assert not opens(token, live)


@pytest.mark.long
def test_token_opens_a_running_dev_cluster_although_that_has_its_own_key(
    live: Cluster, tmp_path: Path
) -> None:
    with Dev(tmp_path) as dev:
        for options in (), ("-b", dev.bootstrap):
            token = create_token(live, "web", *options).read_text().strip()
            assert Api(dev.url, token).ask("GET", "call/Counter/getvalue") == 0
    live.start(COUNTER)
    assert opens(create_token(live, "web"), live)
