"""Upgrades the code that a data folder stores to the code of the program that opens the folder."""

from __future__ import annotations

import contextlib
import importlib
import os
import shlex
from pathlib import Path
from typing import TYPE_CHECKING, Literal, NamedTuple

from concoord._base.hosted_import import hosted_import
from concoord._base.interface import imported_module
from concoord._base.program_warnings import warn
from concoord._client.folder.ipython_edits import watch_files
from concoord._client.folder.launcher import READY_MADE
from concoord._client.folder.upgrade_command import run_upgrade, tell
from concoord._concoord import Client
from concoord.exception import FolderError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from concoord._client.folder.presence import Opening

UpgradePolicy = Literal["alone", "always", "never"]
"""When `concoord.open` installs changed files."""

_PACKAGE_ROOT = Path(__file__).parents[3]


class _StoredCode(NamedTuple):
    """The names of the classes that a folder hosts, and their source files by relative path."""

    classes: list[str]
    sources: dict[str, bytes]


def install(opening: Opening, classes: Sequence[str], policy: UpgradePolicy) -> None:
    """Upgrade the folder if the local source files of these classes differ from its stored code.

    If the policy forbids that, keep the stored code, and only warn. If no classes are given, only
    add the ready-made classes that the folder lacks.
    """
    stored = _stored_code(opening)
    differences = [name for name in (*classes, *READY_MADE) if name not in stored.classes]
    if classes:
        local = _local_files(opening, stored)
        differences += [it for it in local if local[it].read_bytes() != stored.sources[it]]
    if differences and (policy == "always" or (policy == "alone" and not opening.is_shared)):
        _upgrade(opening, stored, classes, differences)
        stored = _stored_code(opening)
    elif differences:
        _warn_of_running_code(opening, classes, differences, policy)
    if classes:
        watch_files(opening.folder.path, _local_files(opening, stored).values())


def _stored_code(opening: Opening) -> _StoredCode:
    # Use a temporary client, so that the user's session does not begin before its first call.
    with contextlib.closing(Client.patient(opening.folder.address, opening.client.timeout)) as own:
        return _StoredCode(*own.code())


def _local_files(opening: Opening, stored: _StoredCode) -> dict[str, Path]:
    """Return the local file that an import would find, for each stored file that exists here.

    A file that is missing here does not count, because another program may have installed it.
    """
    roots = [*opening.launcher.module_path, _PACKAGE_ROOT, Path.cwd()]
    found = {file: _root_of(file, roots) for file in stored.sources}
    return {file: root / file for file, root in found.items() if root is not None}


def _root_of(file: str, roots: Sequence[Path]) -> Path | None:
    return next((root for root in roots if (root / file).is_file()), None)


def _warn_of_running_code(
    opening: Opening, classes: Sequence[str], differences: Sequence[str], policy: UpgradePolicy
) -> None:
    path = opening.folder.path
    if policy == "never":
        cause = f'{path} is opened with upgrade="never"'
        remedy = "omit that option"
    else:
        cause = f"another program has {path} open"
        remedy = 'pass upgrade="always" to `open`, or stop the other programs first'
    warn(
        f"{cause}, so the folder keeps its running code, without your version of "
        f"{', '.join(differences)}. To install your version, {remedy}, or run "
        f"`{_command_line(opening, classes or differences)}`"
    )


def _upgrade(
    opening: Opening, stored: _StoredCode, classes: Sequence[str], differences: Sequence[str]
) -> None:
    path = opening.folder.path
    arguments = [*classes, *READY_MADE] if classes else [*differences]
    arguments += _moves(stored.classes, classes)
    outcome = run_upgrade(opening, arguments, f"installing {', '.join(differences)} in {path}")
    if not outcome.has_succeeded:
        reason = outcome.reason.replace(opening.folder.address, str(path))
        raise FolderError(
            f"the classes can't be installed in {path}: {reason}\n"
            "If the upgrade needs options, run it yourself: "
            f"`{_command_line(opening, classes or differences)} ...`."
        )
    for warning in outcome.warnings:
        tell(f"Warning: {warning}")
    if outcome.backup:
        tell(f"The data before the migration is in {outcome.backup}.")


def _command_line(opening: Opening, classes: Sequence[str]) -> str:
    """Return a shell command that installs these classes, if it runs in the current folder."""
    modules = [name.rpartition(".")[0].replace(".", "/") for name in classes]
    files = [it + end for it in modules for end in (".py", "/__init__.py")]
    roots = dict.fromkeys(_root_of(it, opening.launcher.module_path) for it in files)
    needed = [str(it) for it in roots if it not in {None, Path.cwd(), _PACKAGE_ROOT}]
    variable = f"PYTHONPATH={shlex.quote(os.pathsep.join(needed))} " if needed else ""
    return variable + shlex.join(["concoord", "upgrade", "-b", str(opening.folder.path), *classes])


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
