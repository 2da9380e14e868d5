"""What `concoord upgrade` says about refusals and migrations."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import pytest
from support.folders import OPEN, SHOP

if TYPE_CHECKING:
    from support.folders import Project

# `Box` has its own `__reduce__`, so the worker can't list the types that its records contain.
SHAPES = """
class Box:
    def __reduce__(self):
        return type(self), ()
"""
WITH_BOX = "import shapes" + SHOP + "\n    def pack(self): self.items.append(shapes.Box())\n"


@pytest.mark.long
def test_dry_run_warns_of_what_would_refuse_the_upgrade(project: Project) -> None:
    with project.running(OPEN) as program:
        assert program.ask("cart.add(1)") == "1"
        dry_run = "upgrade", "-b", "./data", "shop", "--dry-run", "--json"
        project.write("shop.py", SHOP + "\n    def __concoord_migrate__(self): 1 / 0\n")
        refused = project.command(*dry_run)
        assert refused.returncode == 0
        assert "Warning: this would be refused" in refused.stderr
        assert "ZeroDivisionError" in json.loads(refused.stdout)["refusal"]

        project.write("shop.py", SHOP + "\n    def __concoord_migrate__(self): self.items = []\n")
        assert "refusal" not in json.loads(project.command(*dry_run).stdout)
        assert program.ask("cart.show()") == "[1]"


def test_migration_after_a_renaming_names_that(project: Project) -> None:
    project.write("shapes.py", SHAPES)
    project.write("shop.py", WITH_BOX)
    with project.running(OPEN) as program:
        assert program.ask("cart.pack()") == "None"
        project.write("forms.py", SHAPES)
        project.write("shapes.py", "from forms import Box")
        project.write("shop.py", WITH_BOX)
        moved = project.command("upgrade", "-b", "./data", "shop").stderr
        assert "since they may hold values of shapes.Box, which has changed" in moved

        (project.folder / "shop.py").rename(project.folder / "store.py")
        renamed = project.command("upgrade", "-b", "./data", "--rename", "shop.Cart=store.Cart")
        assert "since it is renamed" in renamed.stderr
