"""Lets the `concoord` command take a data folder instead of addresses, as in `-b ./data`."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from concoord._client.folder.files import FOLDER_STARTS
from concoord._client.folder.presence import leave_all_folders, opening
from concoord._concoord import run
from concoord.exception import FolderError

_EXIT_STORAGE = 10
_TIMEOUT_SECONDS = 60


def run_with_folder(arguments: list[str]) -> int:
    """Run a command line. If `-b` names a data folder, keep the folder open during the command."""
    index = _index_of_folder(arguments)
    if index is None:
        return run(arguments, sys.executable)
    name = arguments[index].removeprefix("--boot=")
    try:
        address = address_for(name)
    except FolderError as error:
        sys.stderr.write(f"concoord: {error}\n")
        return _EXIT_STORAGE
    replaced = list(arguments)
    replaced[index] = arguments[index].removesuffix(name) + address
    try:
        return run(replaced, sys.executable)
    finally:
        leave_all_folders()


def address_for(name: str) -> str:
    """Turn the value of `-b` into addresses.

    If it names a data folder, open the folder, keep it open, and return the address of its replica.
    Return any other value unchanged.
    """
    if not _is_folder(name):
        return name
    with opening(Path(name).expanduser().resolve(), (), _TIMEOUT_SECONDS) as opened:
        return opened.folder.address


def _is_folder(name: str) -> bool:
    identity = Path(name, "identity")
    return name.startswith(FOLDER_STARTS) and os.access(identity.expanduser(), os.F_OK)


def _index_of_folder(arguments: list[str]) -> int | None:
    # Two commands keep their `-b`. `replica` can't join the replica of a folder. `worker` executes
    # another program, which opens the folder itself.
    if arguments[1] in {"replica", "worker"}:
        return None
    for index, word in enumerate(arguments):
        if word == "--":
            break
        if word.startswith("--boot=") or arguments[index - 1] in {"-b", "--boot"}:
            name = word.removeprefix("--boot=")
            if _is_folder(name):
                return index
    return None
