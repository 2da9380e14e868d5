"""A cluster converts the values of a package's classes by their names, or refuses the package."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

import pytest
from support.cluster import DURABLE, Cluster
from support.folders import Project
from support.packages import CHANGED_TYPES, FILLED, TEA_SHOP, TYPES, Tea

import concoord

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

CART = "shop.Cart"
PATCH = "--packages", "patch"


@pytest.fixture
def tea(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Tea:
    (project := Project(tmp_path)).write("shop.py", TEA_SHOP)
    tea = Tea(project, monkeypatch)
    tea.install_values("1.0.0", TYPES)
    return tea


@pytest.fixture
def hosts(tmp_path: Path, tea: Tea) -> Iterator[Cluster]:
    with Cluster(tmp_path, DURABLE) as cluster:
        cluster.environment["PYTHONPATH"] = os.environ["PYTHONPATH"]
        yield cluster


def call(address: str, method: str) -> object:
    with concoord.connect(address) as cart:
        return getattr(cart, method)()


@pytest.mark.long
def test_patch_release_with_a_changed_class_needs_an_upgrade(hosts: Cluster, tea: Tea) -> None:
    hosts.start(CART, 3, *PATCH)
    call(hosts.bootstrap, "fill")
    tea.install_values("1.0.1", CHANGED_TYPES)

    for words in (CART,), (CART, "--packages", "exact"):
        done = hosts.run("upgrade", *words, "-b", hosts.bootstrap)
        assert done.returncode == 8
        assert "has changed the class tea._types." in done.stderr
    hosts.stop(2)
    assert hosts.launch(2, "replica").wait(60) == 1
    assert "tea: 1.0.0 needed, 1.0.1 found, and the class tea._types." in hosts.log(2)
    assert "run `concoord upgrade --packages exact`" in hosts.log(2)

    tea.install_values("1.0.0", TYPES)
    hosts.serve([2])
    hosts.ask("upgrade", "--packages", "exact")
    tea.install_values("1.0.1", CHANGED_TYPES)
    hosts.ask("upgrade", CART, "--python", sys.executable)
    assert [call(it, "show") for it in hosts.addresses] == [FILLED] * 3


@pytest.mark.long_after(1)
@pytest.mark.parametrize(
    ("version", "name"), [("1.0.1", None), ("1.0.1", CART), ("1.1.0", CART)], ids=str
)
def test_new_cluster_converts_a_backup(hosts, tea, tmp_path, version, name) -> None:
    hosts.start(CART, 1, *PATCH)
    call(hosts.bootstrap, "fill")
    hosts.ask("snapshot", "save", "backup")
    hosts.stop(0)
    tea.install_values(version, CHANGED_TYPES)
    with Cluster() as restored:
        restored.environment["PYTHONPATH"] = os.environ["PYTHONPATH"]
        restored.restore(tmp_path / "backup", name, tmp_path, "--trust")
        assert call(restored.bootstrap, "show") == FILLED


@pytest.mark.long
def test_running_cluster_converts_a_backup_and_its_objects(hosts: Cluster, tea: Tea) -> None:
    hosts.start(CART)
    call(hosts.bootstrap, "fill")
    hosts.ask("snapshot", "save", "backup")
    tea.install_values("1.0.1", CHANGED_TYPES)
    hosts.ask("upgrade", CART, "--python", sys.executable)
    hosts.ask("objects", "restore", "Cart", "", "--backup", "backup")
    assert call(hosts.bootstrap, "show") == FILLED

    hosts.ask("upgrade", *PATCH)
    hosts.ask("restore", "backup", "--replace")
    assert call(hosts.bootstrap, "show") == FILLED


@pytest.mark.long
def test_reinstalled_version_needs_an_upgrade_only_for_a_changed_class(
    hosts: Cluster, tea: Tea
) -> None:
    hosts.start(CART, 3)
    call(hosts.bootstrap, "fill")
    hosts.ask("snapshot", "save", "backup")
    hosts.stop(2)
    tea.install_values("1.0.0", CHANGED_TYPES)
    assert hosts.launch(2, "replica").wait(60) == 1
    assert "tea: 1.0.0 needed, 1.0.0+changed." in hosts.log(2)

    tea.install_values("1.0.0", TYPES + "class Helper: ...")
    hosts.serve([2])
    tea.install_values("1.0.0", CHANGED_TYPES)
    hosts.ask("upgrade", CART, "--python", sys.executable)
    assert [call(it, "show") for it in hosts.addresses] == [FILLED] * 3
    hosts.ask("restore", "backup", "--replace")
    assert call(hosts.bootstrap, "show") == FILLED
