"""Upgrades the code that a data folder stores to the code of the program that opens the folder."""

from __future__ import annotations

import contextlib
import importlib
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from concoord._base.hosted_import import hosted_import
from concoord._base.interface import imported_module
from concoord._base.program_warnings import warn
from concoord._client.folder.launcher import READY_MADE
from concoord._concoord import Client
from concoord.exception import FolderError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from concoord._client.folder.presence import Opening

_PACKAGE_ROOT = Path(__file__).parents[3]


def install(opening: Opening, classes: Sequence[str]) -> None:
    """Upgrade the folder if the local source files of these classes differ from its stored code.

    If another program has the folder open, keep the stored code, and only warn. If no classes are
    given, only add the ready-made classes that the folder lacks.
    """
    # Use a temporary client, so that the user's session does not begin before its first call.
    with contextlib.closing(Client.patient(opening.folder.address, opening.client.timeout)) as own:
        hosted, sources = own.code()
    differences = [name for name in (*classes, *READY_MADE) if name not in hosted]
    if classes:
        roots = [*opening.launcher.module_path, _PACKAGE_ROOT, Path.cwd()]
        differences += [file for file, text in sources.items() if _differs(file, text, roots)]
    if not differences:
        return
    path = opening.folder.path
    if opening.is_shared:
        warn(
            f"another program has {path} open, so the folder keeps its running code, without your "
            f"version of {', '.join(differences)}. To install your version, stop the other "
            f"programs and start this one again, or run `concoord upgrade -b {path}`"
        )
        return
    named = [*classes, *READY_MADE] if classes else differences
    named += _moves(hosted, classes)
    backups = str(opening.folder.own_path)
    output = opening.launcher.run(
        ["upgrade", *named, "--json", "--backups", backups, "--python", sys.executable]
    )
    if not output.result:
        reason = output.notes.partition("concoord: ")[2].strip() or "the upgrade was killed"
        reason = reason.replace(opening.folder.address, str(path))
        raise FolderError(
            f"the classes can't be installed in {path}: {reason}\n"
            "If the upgrade needs options, run it yourself: "
            f"`concoord upgrade -b {path} {' '.join(classes)} ...`."
        )
    for line in output.notes.splitlines():
        if line.startswith(("Warning: ", "The data before")):
            sys.stderr.write(f"concoord: {line}\n")


def _moves(hosted: Sequence[str], classes: Sequence[str]) -> list[str]:
    """Return `--rename` options for the classes that have moved to another module.

    Without the option, the upgrade would treat a moved class as a new class that has no objects.
    """
    options = []
    for new in (it for it in classes if it not in hosted):
        for old in (it for it in hosted if it not in (*classes, *READY_MADE)):
            if _imported(old) is _imported(new) is not None:
                options += ["--rename", f"{old}={new}"]
            elif old.rpartition(".")[2] == new.rpartition(".")[2]:
                warn(
                    f"{new} is installed as a new class, and lacks the objects of {old}, which "
                    "has the same name in another module"
                )
    return options


def _imported(name: str) -> object:
    """Import a class by its dotted name, as the replica would. Return `None` if that fails."""
    module, _, cls = name.rpartition(".")
    try:
        with hosted_import():
            found = imported_module(module) or importlib.import_module(module)
    except (Exception, SystemExit):  # the upgrade reports this error later
        return None
    return getattr(found, cls, None)


def _differs(file: str, text: bytes, roots: Sequence[Path]) -> bool:
    """Return whether the local file that an import would find differs from the stored `text`.

    A file that is missing here does not count, because another program may have installed it.
    """
    local = next((root / file for root in roots if (root / file).is_file()), None)
    return local is not None and local.read_bytes() != text
