"""Which modules of the package import which, and the names that modules had in release 2.0."""

from __future__ import annotations

import ast
import functools
import graphlib
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

import concoord
from concoord._host import waits
from concoord._host.legacy.shared_waits import Waits
from concoord._old_names import MOVED

ROOT = Path(concoord.__file__).parents[1]
FILES = {
    ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): file
    for file in (ROOT / "concoord").rglob("*.py")
}


def imports_in(source: str) -> set[str]:
    """Return the modules of the package that a source imports, also in functions and for types."""
    found = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            found.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, "the package has no relative imports"
            names = (f"{node.module}.{alias.name}" for alias in node.names)
            found.update(name if name in FILES else node.module for name in names)
    return {MOVED.get(name, name) for name in found} & FILES.keys()


@functools.cache
def all_imports() -> dict[str, set[str]]:
    """This is no constant, since each process of pytest would compute it."""
    return {name: imports_in(file.read_text()) for name, file in FILES.items()}


def reached_from(folder: str) -> set[str]:
    """Return the modules of a folder, and all that they import, directly or not."""
    reached = {name for name in FILES if name.startswith(f"concoord.{folder}.")}
    assert reached
    while more := set().union(*(all_imports()[name] for name in reached)) - reached:
        reached |= more
    return reached


def test_imports_in_functions_and_for_types_count() -> None:
    source = (
        "if TYPE_CHECKING:\n    from concoord._host import waits\n"
        "def f():\n    from concoord._client.proxy import Proxy\n    import os, concoord\n"
    )
    assert imports_in(source) == {"concoord", "concoord._client.proxy", "concoord._host.waits"}


def test_package_has_no_import_cycle() -> None:
    # The `CycleError` lists the modules of a cycle.
    graphlib.TopologicalSorter(all_imports()).prepare()


@pytest.mark.parametrize(
    ("folder", "other"),
    [("_client", "_host"), ("_client", "_tools"), ("_host", "_client"), ("_host", "_tools")],
)
def test_folder_does_not_import(folder: str, other: str) -> None:
    assert not {name for name in reached_from(folder) if name.startswith(f"concoord.{other}")}


def test_only_legacy_modules_import_legacy_modules() -> None:
    users = {name for name, used in all_imports().items() if any(".legacy." in it for it in used)}
    assert {name.split(".")[2] for name in users} == {"legacy"}


@pytest.mark.parametrize(("old", "new"), MOVED.items())
def test_old_name_imports_the_moved_module(old: str, new: str) -> None:
    program = f"import {old}, {new}; assert {old} is {new}"
    subprocess.run([sys.executable, "-c", program], check=True)


@pytest.mark.parametrize("package", ["concoord.object", "concoord.proxy"])
def test_built_in_class_needs_no_file_for_its_module(package: str) -> None:
    program = f"""
import importlib.util, pickle, {package} as package
package.__path__ = []
from {package}.rlock import RLock
assert RLock is package.RLock is pickle.loads(pickle.dumps(RLock))
assert importlib.util.find_spec("{package}.unknown") is None
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_pickle_has_the_bytes_of_release_2_0() -> None:
    value = (
        Waits(),
        waits.Command(waits.Client(1, 2), 3, "get"),
        concoord.wake,
        concoord.Party,
    )
    released = (
        b"\x80\x05\x95\x89\x00\x00\x00\x00\x00\x00\x00(\x8c\x0fconcoord._waits\x94\x8c\x05Wait"
        b"s\x94\x93\x94)\x81\x94(}\x94]\x94}\x94K\x00K\x00K\x00t\x94bh\x00\x8c\x07Command\x94\x93"
        b"\x94h\x00\x8c\x06Client\x94\x93\x94K\x01K\x02\x86\x94\x81\x94K\x03\x8c\x03get\x94\x87\x94\x81\x94h\x00"
        b"\x8c\x04wake\x94\x93\x94\x8c\x0fconcoord._proxy\x94\x8c\x05Party\x94\x93"
        b"\x94t\x94."
    )
    assert pickle.dumps(value, 5) == released
