"""A first start, an upgrade, `concoord dev` and test clusters show what `concoord check` finds."""

from __future__ import annotations

import importlib.util
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest
from support.dev import Dev
from support.ledger_site import Site, with_method
from support.waiting import until

if TYPE_CHECKING:
    from pathlib import Path

SHOP = """\
import os
class Shop:
    def pid(self): return os.getpid()
"""
FINDING = "shop.py:3: os.getpid differs between replicas\n    Get the value in the client"

TESTS = """
import pytest
@pytest.mark.parametrize("round", range(2))
def test_shop(concoord_cluster_of, capfd, round):
    concoord_cluster_of("shop.Shop", size=1)
    assert capfd.readouterr() == ("", "")
"""


def python(folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(
        [sys.executable, *words], cwd=folder, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done
    return done


@pytest.mark.long
@pytest.mark.cluster
@pytest.mark.parametrize("options", [[], ["-n", "2"]], ids=["plain", "xdist"])
def test_pytest_passes_and_shows_each_finding_once(tmp_path: Path, options: list[str]) -> None:
    if options and not importlib.util.find_spec("xdist"):
        pytest.skip("needs pytest-xdist")
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "test_shop.py").write_text(TESTS)
    output = python(tmp_path, "-m", "pytest", "-q", "-W", "error", *options).stdout
    assert "concoord check found problems" in output
    assert output.count(FINDING) == 1


@pytest.mark.long
@pytest.mark.cluster
def test_cluster_outside_pytest_prints_findings_only_if_there_are_some(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(f"{SHOP}class Clean:\n    def f(self): pass\n")
    program = (
        "from concoord.testing import Cluster\n"
        "with Cluster(1, 'shop.Clean'): pass\n"
        "with Cluster(1, ['shop.Clean', 'shop.Shop']): pass\n"
    )
    errors = python(tmp_path, "-W", "error", "-c", program).stderr
    assert errors.startswith(f"concoord check found problems:\n{FINDING}")
    assert errors.count("\n") == 3


@pytest.mark.long
def test_warnings_of_local_objects_have_their_own_title(tmp_path: Path) -> None:
    (tmp_path / "test_shop.py").write_text(
        "from concoord.testing import LocalObjects\n"
        "class Shop:\n    def ids(self): return object()\n"
        "def test_shop(): LocalObjects(Shop).get(Shop).ids()\n"
    )
    output = python(tmp_path, "-m", "pytest", "-q").stdout
    assert "warnings of concoord's LocalObjects" in output
    assert "concoord check" not in output


@pytest.mark.long
def test_dev_shows_findings_at_the_start_and_after_a_reload(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(SHOP)
    with Dev(tmp_path, "shop.Shop") as dev:
        until(lambda: FINDING in dev.log())
        (tmp_path / "shop.py").write_text(SHOP.replace("os.getpid()", "id(self)"))
        until(lambda: "shop.py:3: id returns a memory address" in dev.log())
        assert dev.log().count(FINDING) == 1


def test_first_start_and_upgrade_warn_and_continue(site: Site) -> None:
    warning = "os.getpid differs between replicas. Get the value in the client"
    source = with_method("pid(self)", "return os.getpid()")
    site.cluster.checks_classes = True
    site.write(0, source)
    site.start(0, "-o", "ledger.Ledger")
    until(lambda: warning in site.log(0))
    output = site.upgrade(source.replace("pid(self)", "process(self)"))
    assert f"Warning: ledger.py:{len(source.splitlines())}: {warning}" in output
    assert "upgraded ledger.Ledger" in output


ORDERS = """\
import itertools
NUMBERS = itertools.count()
class Orders:
    def __init__(self): self.numbers = []
    def add(self): self.numbers.append(next(NUMBERS))  # concoord: ignore
"""

ORDER_TESTS = """
import concoord, orders
def test_orders(concoord_cluster_of):
    cluster = concoord_cluster_of(orders.Orders)
    with concoord.proxy_for(orders.Orders)(cluster.address) as it:
        while not cluster.status()["differences"]:
            it.add()
"""


@pytest.mark.long
@pytest.mark.cluster
def test_fixture_finds_state_in_a_global(tmp_path: Path) -> None:
    (tmp_path / "orders.py").write_text(ORDERS)
    (tmp_path / "test_orders.py").write_text(ORDER_TESTS)
    output = python(tmp_path, "-m", "pytest", "-q", "-W", "error").stdout
    assert "the copies of concoord's objects have differed" in output
    assert "of orders.Orders differs from the leader's in numbers, after calls of add" in output


@pytest.mark.long
@pytest.mark.cluster
def test_fixture_names_an_object_that_cannot_be_loaded_again(tmp_path: Path) -> None:
    hook = """
    def __setstate__(self, state):
        if state["numbers"]:
            raise ValueError("no numbers")
        vars(self).update(state)
"""
    (tmp_path / "orders.py").write_text(ORDERS + hook)
    until_logged = ORDER_TESTS.replace(
        'cluster.status()["differences"]', '"saved" in cluster.leader.log'
    )
    (tmp_path / "test_orders.py").write_text(until_logged)
    output = python(tmp_path, "-m", "pytest", "-q").stdout
    assert "concoord could not save some objects" in output
    assert "ValueError: no numbers (in its __setstate__" in output


@pytest.mark.long
def test_dev_prints_a_difference_that_a_global_causes(tmp_path: Path) -> None:
    (tmp_path / "orders.py").write_text(ORDERS)
    with Dev(tmp_path, "orders.Orders") as dev:

        def is_printed() -> bool:
            assert dev.ask("POST", "call/Orders/add") is None
            return "of orders.Orders differs from the leader's in numbers" in dev.log()

        until(is_printed)
