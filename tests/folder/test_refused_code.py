"""`open`, `replica`, `upgrade` and `dev` refuse code that loses state, but never stored code."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
from support.dev import ANY_PORTS, Dev
from support.folders import OPEN, SHOP
from support.ledger_site import FIRST, with_method
from support.packages import Tea

import concoord
from concoord.testing import Cluster

if TYPE_CHECKING:
    from support.folders import Project
    from support.ledger_site import Site

LOSING = f"""{SHOP}
    visits = []

    def visit(self, day):
        self.visits.append(day)
"""
SHOWN = """shop.py:19: self.visits changes, but belongs to the class or module
    self.visits.append(day)
    Create the value in __init__, and store it in an attribute of self.
"""
MIGRATION = """
    @concoord.migration(1)
    def first(self): self.items.append("first")
"""

# Stands in for a release that had no such rule: while the file `old` exists, nothing is refused.
AS_IN_OLD_RELEASE = """
import os
if os.path.exists("old"):
    from concoord._host.check import refusal
    refusal.refuse_lost_state = lambda *_: None
"""


@pytest.mark.long
def test_open_refuses_new_and_changed_code_until_the_line_is_accepted(project: Project) -> None:
    project.write("shop.py", LOSING)
    assert SHOWN in project.error(OPEN)
    project.write("shop.py", SHOP)
    assert project.output(OPEN + "print(cart.add(1))") == "1"
    project.write("shop.py", LOSING)
    assert SHOWN in project.error(OPEN)
    project.write("shop.py", LOSING.replace("append(day)", "append(day)  # concoord: ignore"))
    assert project.output(OPEN + "print(cart.visit(1), cart.show())") == "None [1]"


@pytest.mark.long
def test_open_accepts_stored_code_also_beside_a_new_class(project: Project) -> None:
    project.write("shop.py", LOSING + AS_IN_OLD_RELEASE)
    project.write("old", "")
    project.output(OPEN + "cart.add(1)")
    (project.folder / "old").unlink()
    done = project.python("-c", OPEN + "print(cart.show())")
    assert (done.stdout, done.stderr) == ("[1]\n", "")
    project.write("till.py", "class Till:\n    def total(self): return 1\n")
    with_till = OPEN.replace("shop\n", "shop, till\n").replace("shop)", "shop, till)")
    assert project.output(with_till + "print(db.get(till.Till, 'a').total())") == "1"


@pytest.mark.long
@pytest.mark.cluster
def test_restore_and_dev_accept_stored_code(project: Project) -> None:
    project.write("shop.py", LOSING + AS_IN_OLD_RELEASE)
    project.write("old", "")
    project.output(OPEN + "cart.add(1)")
    assert project.command("snapshot", "save", "backup", "-b", "./data").returncode == 0
    (project.folder / "old").unlink()
    where = "-a", "127.0.0.1", "-p", "14000", "--data-dir", "restored"
    done = project.command("snapshot", "restore", "backup", "-o", "shop.Cart", "--no-serve", *where)
    assert done.returncode == 0, done.stderr
    with Dev(project.folder, "shop.Cart", "--data-dir", "data") as dev:
        assert "refused" not in dev.log()


@pytest.mark.long_after(1)
@pytest.mark.cluster
@pytest.mark.parametrize(
    ("source", "reason"),
    [
        (LOSING, SHOWN),
        (SHOP.replace("self.items = []", "self.goods = []"), "lack the attribute 'goods'"),
        (SHOP.replace("self.items = []", "self.items = set()"), "new objects get a set"),
        (SHOP + MIGRATION.replace("first", "other"), "objects have run first under that number"),
    ],
    ids=["state", "rename", "container", "migration"],
)
def test_restore_checks_changed_files(project: Project, source: str, reason: str) -> None:
    project.write("shop.py", SHOP + MIGRATION * ("migration" in source))
    project.output(OPEN + "cart.add(1)")
    assert project.command("snapshot", "save", "backup", "-b", "./data").returncode == 0
    project.write("shop.py", source)
    where = "-a", "127.0.0.1", "-p", "14000", "--data-dir", "restored"
    done = project.command("snapshot", "restore", "backup", "-o", "shop.Cart", "--no-serve", *where)
    assert done.returncode != 0
    assert reason in done.stderr


def test_conversion_checks_the_files_that_it_installs(project: Project, monkeypatch) -> None:
    tea = Tea(project, monkeypatch)
    project.write("shop.py", "import tea" + SHOP)
    project.output(OPEN + "cart.add(1)")
    tea.uninstall()
    project.write("shop.py", LOSING)
    assert SHOWN in project.error(OPEN)


@pytest.mark.cluster
@pytest.mark.parametrize("command", [("replica", "-a", "127.0.0.1", "-o"), ("dev", *ANY_PORTS)])
def test_command_refuses_to_start(project: Project, command: tuple[str, ...]) -> None:
    project.write("shop.py", LOSING)
    done = project.command(*command, "shop.Cart")
    assert done.returncode == 4
    assert SHOWN in done.stderr


def test_test_cluster_refuses_to_start(project: Project, monkeypatch) -> None:
    project.write("shop.py", LOSING)
    monkeypatch.syspath_prepend(project.folder)
    with (
        pytest.raises(RuntimeError, match="visits changes"),
        Cluster(3, "shop.Cart"),
    ):
        pass


@pytest.mark.long
def test_cluster_refuses_a_change_but_joins_restarts_and_rolls_back(site: Site) -> None:
    losing = AS_IN_OLD_RELEASE + with_method("count(self)", "Ledger.calls = 1", source=FIRST)
    site.write(0, "", "old")
    for number in range(3):
        site.write(number, losing)
        site.start(number, "-o", "ledger.Ledger", *(("-b", site.address(0)) if number else ()))
    (site.place(0) / "old").unlink()
    with concoord.connect(site.address()) as ledger:
        assert ledger.add(1) == 1
        site.kill(0)
        site.start(0, "-o", "ledger.Ledger")
        assert "refused" not in site.log(0)
        site.upgrade(losing)
        assert "\n    Ledger.calls = 1\n" in site.upgrade(losing.replace("1 // 0", "1"), code=4)
        site.upgrade(FIRST)
        site.cluster.ask("upgrade", "--rollback")
        assert (ledger.count(), ledger.all()) == (None, [1])
