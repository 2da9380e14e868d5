"""Places and programs in which a data folder can't run: each gets the cause and the remedy."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import pytest
from support.folders import OPEN, Project
from support.needs import require

import concoord
from concoord._client.folder import files
from concoord._client.folder.interpreter import python_program
from concoord._concoord import is_on_nfs
from concoord.exception import FolderError

if TYPE_CHECKING:
    from pathlib import Path


def test_read_only_folder_is_explained(project: Project) -> None:
    require("root")
    project.output(OPEN)
    read_only = "unshare", "--mount", "sh", "-c", 'mount --bind -o ro data data && exec "$@"', "-"
    program = """
import concoord
def error(path):
    try:
        concoord.open(path)
    except concoord.exception.FolderError as error:
        return error
"""
    with project.running(program, prefix=read_only) as running:
        for path in "./data", "./data/new":
            error = running.ask(f"error({path!r})")
            assert "Read-only file system" in error
            assert "open a copy in a writable place" in error


def test_folder_on_nfs_is_refused(tmp_path: Path, monkeypatch) -> None:
    assert not is_on_nfs(tmp_path)
    monkeypatch.setattr(files, "is_on_nfs", lambda _: True)
    with pytest.raises(FolderError, match=r"is on NFS.*move the folder to a local disk"):
        concoord.open(tmp_path)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
def test_server_with_built_in_python_uses_the_python_of_its_prefix(project: Project) -> None:
    embedded = "import sys; sys.executable, sys.orig_argv = '/bin/false', []"
    assert project.output(embedded + OPEN + "print(cart.add(1))") == "1"
    project.write("till.py", "class Till: ...")
    project.output(embedded + "\nimport concoord, till; concoord.open('./data', till)")


def test_program_without_a_python_is_refused(project: Project, monkeypatch) -> None:
    monkeypatch.setattr(sys, "executable", "/bin/false")
    assert python_program() == "/bin/false", "a Python may have any name"
    monkeypatch.setattr(sys, "orig_argv", [])
    monkeypatch.setattr(sys, "prefix", str(project.folder))
    with pytest.raises(FolderError, match=r"set sys\.executable to the path"):
        concoord.open(project.data)
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    with pytest.raises(FolderError, match="a frozen program has none"):
        concoord.open(project.data)
    assert list(project.data.iterdir()) == []
