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


class Tea:
    """The installed package `tea`, which all programs of the test can import."""

    def __init__(self, project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
        self._folder = project.folder / "site-packages"
        monkeypatch.setenv("PYTHONPATH", str(self._folder))
        self.install("1.0.0")

    def install(self, version: str, source: str = "") -> None:
        self.uninstall()
        information = self._folder / f"tea-{version}.dist-info"
        information.mkdir(parents=True)
        (information / "METADATA").write_text(f"Name: tea\nVersion: {version}\n")
        (information / "RECORD").write_text("tea.py,,\n")
        (self._folder / "tea.py").write_text(source)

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
