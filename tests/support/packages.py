"""A package that a test can update or uninstall, and the advice of a folder's errors."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import shutil
import signal
from typing import TYPE_CHECKING

from support.waiting import until

if TYPE_CHECKING:
    import pytest

    from support.folders import Project

NOT_AT_REST = 9

TYPES = """
import dataclasses, enum, typing

class Price(typing.NamedTuple):
    net: int
    tax: int

@dataclasses.dataclass(frozen=True, slots=True)
class Point:
    lat: int
    lon: int

class Status(enum.Enum):
    OPEN = enum.auto()
    PAID = enum.auto()
"""
CHANGED_TYPES = (
    TYPES.replace("    net: int\n    tax: int", "    net: int\n    fee: int = 0\n    tax: int = 0")
    .replace("    lat: int\n    lon: int", "    lon: int\n    lat: int\n    height: int = 0")
    .replace("    PAID", "    VOID = enum.auto()\n    PAID")
)
"""Another release of these classes, which would misread each stored value."""

TEA_SHOP = """
import concoord, tea

class Cart:
    def __init__(self):
        self.points = concoord.SortedDict()

    def fill(self):
        self.price = tea.Price(net=100, tax=19)
        self.points["a"] = tea.Point(lat=52, lon=13)
        self.status = tea.Status.PAID

    @concoord.readonly
    def show(self):
        point = self.points["a"]
        return f"{self.price.net} {self.price.tax} {point.lat} {point.lon} {self.status.name}"
"""
FILLED = "100 19 52 13 PAID"


class Tea:
    """The installed package `tea`, which all programs of the test can import."""

    def __init__(self, project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
        self._folder = project.folder / "site-packages"
        monkeypatch.setenv("PYTHONPATH", str(self._folder))
        self.install("1.0.0")

    def install(self, version: str, source: str = "", **submodules: str) -> None:
        self.uninstall()
        information = self._folder / f"tea-{version}.dist-info"
        information.mkdir(parents=True)
        (information / "METADATA").write_text(f"Name: tea\nVersion: {version}\n")
        files = {"tea/__init__.py" if submodules else "tea.py": source}
        files |= {f"tea/{name}.py": text for name, text in submodules.items()}
        (information / "RECORD").write_text("".join(f"{file},,\n" for file in files))
        for file, text in files.items():
            (self._folder / file).parent.mkdir(exist_ok=True)
            (self._folder / file).write_text(text)

    def install_values(self, version: str, types: str, module: str = "_types") -> None:
        """Install a release that defines its classes in a submodule, and exports them."""
        self.install(version, f"from tea.{module} import *", **{module: types})

    def uninstall(self) -> None:
        shutil.rmtree(self._folder, ignore_errors=True)


def kill_everything(project: Project) -> None:
    """Kill all processes of a project at once, as the end of a container does."""

    def signal_all(number: int) -> list[int]:
        processes = project.processes()
        for process in processes:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, number)
        return processes

    # Otherwise the replica would see its program end, and would close the folder.
    signal_all(signal.SIGSTOP)
    until(lambda: not signal_all(signal.SIGKILL), 60)


def kill_after_call(project: Project, program: str, call: str) -> str:
    """Leave a folder whose last call follows its last checkpoint. Return the call's result.

    On a slow machine, a checkpoint may come before the kill. The call is then made again.
    """
    while True:
        with project.running(program) as running:
            result = running.ask(call)
            kill_everything(project)
        if project.command("snapshot", "show", "./data").returncode == NOT_AT_REST:
            return result


def advised_command(error: str) -> list[str]:
    """Return the arguments of the first `concoord` command that an error names."""
    found = re.search(r"`concoord ([^`]+)`", error)
    assert found, error
    return shlex.split(found[1])


def follow_advice(project: Project, error: str) -> str:
    """Run the command that an error names, and return its output."""
    done = project.command(*advised_command(error))
    assert done.returncode == 0, f"{error}\n{done.stderr}"
    return done.stderr + done.stdout
