"""Lets the `concoord` command take a data folder instead of addresses, as in `-b ./data`."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

from concoord._base.place import folder_advice, folder_in, is_relative_path
from concoord._client.folder.files import OWN_FOLDER, with_home
from concoord._client.folder.presence import leave_all_folders, opening
from concoord._concoord import run
from concoord.exception import FolderError, RefusedError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from concoord._base.place import BootOption

_EXIT_USAGE = 2
_EXIT_UNREACHABLE = 5
_EXIT_REFUSED = 8
_EXIT_NOT_READY = 9
_EXIT_STORAGE = 10
_TIMEOUT_SECONDS = 60

_ONLY_FOR_CLUSTERS = {"members", "force-solo", "dns", "route53"}


def run_with_folder(arguments: list[str], boot: BootOption) -> int:
    """Run a command line whose `-b` may name a data folder. Keep that folder open meanwhile."""
    # Two commands keep their `-b`. `replica` can't join the replica of a folder. `worker` executes
    # another program, which opens the folder itself.
    if arguments[1].lower() in {"replica", "worker"}:
        return run(arguments, sys.executable)
    folder = folder_in(boot.value)
    if folder is None:
        return _run_with_name(arguments, boot.value.strip())
    command = [word.lower() for word in arguments[1:3]]
    if command[0] in _ONLY_FOR_CLUSTERS:
        _complain(
            f"`concoord {command[0]}` is for clusters, and {folder!r} is a folder: name the "
            "replicas of a cluster with -b, or see the folder with `concoord status`"
        )
        return _EXIT_USAGE
    try:
        path = with_home(folder)
    except FolderError as error:
        _complain(str(error))
        return _EXIT_USAGE
    # The command refuses a path that ends with a blank, so add a slash.
    with_path = boot.replaced(arguments, f"{path.resolve()}/")
    # These two commands work on the closed folder, and may have to create or repair it first.
    if command[0] == "restore" or "--repeat-calls" in arguments:
        return run(with_path, sys.executable)
    if not _has_data(folder):
        state = "has no data of ConCoord" if os.path.exists(path) else "does not exist"  # noqa: PTH110 - never raises
        _complain(f"the folder {folder!r} {state}: name a folder that `concoord.open` has created")
        return _EXIT_USAGE
    if command[0] in {"export", "sql"} or command == ["snapshot", "save"]:
        return _read(arguments, boot, with_path)
    drops_values = command[0] == "upgrade" and "--drop-values" in arguments
    needs_backup = drops_values and not any(it.startswith("--backups") for it in arguments)
    options = [f"--backups={path / OWN_FOLDER}"] if needs_backup else []
    return _run_beside_replica(arguments, boot, options=options)


def _read(arguments: list[str], boot: BootOption, with_path: list[str]) -> int:
    """Run a command that only reads. A closed folder at rest needs no replica for that."""
    if "--last-checkpoint" in arguments:
        return run(with_path, sys.executable)
    after_boot = boot.index + 1
    code = run([*with_path[:after_boot], "--if-at-rest", *with_path[after_boot:]], sys.executable)
    if code != _EXIT_NOT_READY:
        return code
    advice = "\nTo read the folder without its last calls and timers, add --last-checkpoint."
    return _run_beside_replica(arguments, boot, advice=advice)


def _run_beside_replica(
    arguments: list[str], boot: BootOption, options: Sequence[str] = (), advice: str = ""
) -> int:
    """Open the folder, and run a command with further `options` against its replica.

    If the folder can't be opened, `advice` follows the reason.
    """
    try:
        address = address_for(boot.value)
    except FolderError as error:
        _complain(f"{error}{advice}")
        return _EXIT_STORAGE
    except RefusedError as error:
        _complain(str(error))
        return _EXIT_REFUSED
    replaced = boot.replaced(arguments, address)
    replaced[2:2] = options
    try:
        return run(replaced, sys.executable)
    finally:
        leave_all_folders()


def address_for(place: str) -> str:
    """Turn the value of `-b` into addresses.

    If it names a data folder, open the folder, keep it open, and return the address of its replica.
    Return any other value unchanged.
    """
    folder = folder_in(place)
    if folder is None or not _has_data(folder):
        return place
    with opening(with_home(folder).resolve(), (), _TIMEOUT_SECONDS) as opened:
        return opened.folder.bootstrap


def _run_with_name(arguments: list[str], name: str) -> int:
    """Run a command whose `-b` lacks the `./` of a folder, and also the port of an address."""
    if is_relative_path(name):
        _complain(f"{name!r} is not an address. For a folder, write {'./' + name!r}")
        return _EXIT_USAGE
    # A host may have the same name as a folder, so the command must try the host first.
    code = run(arguments, sys.executable)
    if code == _EXIT_UNREACHABLE:
        _complain(f"if {name!r} is a folder, {folder_advice(name)}")
    return code


def _has_data(folder: str) -> bool:
    return os.access(with_home(folder) / "identity", os.F_OK)


def _complain(text: str) -> None:
    sys.stderr.write(f"concoord: {text}\n")
