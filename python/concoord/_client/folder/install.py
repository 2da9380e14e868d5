"""Upgrades the code that a data folder stores to the code of the program that opens the folder."""

from __future__ import annotations

import contextlib
import importlib
import os
import re
import shlex
import time
from pathlib import Path
from typing import TYPE_CHECKING, Literal, NamedTuple, NoReturn

from concoord._base import code_notes, edit_command
from concoord._base.hosted_import import hosted_import
from concoord._base.interface import imported_module
from concoord._base.program_warnings import warn
from concoord._client.folder.ipython_edits import watch_files
from concoord._client.folder.launcher import READY_MADE
from concoord._client.folder.notices import say
from concoord._client.folder.upgrade_command import run_upgrade
from concoord._concoord import Client
from concoord.exception import FolderError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from concoord._client.folder.presence import Opening
    from concoord._client.folder.upgrade_command import Backup, Outcome

UpgradePolicy = Literal["forward", "alone", "always", "never"]
"""When `concoord.open` installs changed files."""

_PACKAGE_ROOT = Path(__file__).parents[3]

_OPTION = re.compile(r"(?<![\w-])--[a-z]")
"""Finds an option of `concoord upgrade` that a refusal advises."""


class _StoredCode(NamedTuple):
    """The names of the classes that a folder hosts, and their source files by relative path."""

    classes: list[str]
    sources: dict[str, bytes]

    def absent_classes(self) -> list[str]:
        """Return the classes that the code no longer defines, but whose objects are kept."""
        return list(code_notes.read(self.sources, code_notes.ABSENT_CLASSES))


class _Options(NamedTuple):
    """Options of `concoord upgrade`, and what the user must know if the upgrade runs with them."""

    words: list[str]
    warnings: list[str]
    absent_namesakes: list[tuple[str, str]]
    """Pairs of an absent class and a new class that has its name in another module."""


def install(opening: Opening, classes: Sequence[str], policy: UpgradePolicy) -> None:
    """Upgrade the folder if the local source files of these classes differ from its stored code.

    If the policy forbids that, keep the stored code, and only warn. If no classes are given, only
    add the ready-made classes that the folder lacks.
    """
    stored = _stored_code(opening)
    usable = set(stored.classes).difference(stored.absent_classes())
    differences = [name for name in (*classes, *READY_MADE) if name not in usable]
    if classes:
        local = _local_files(opening, stored)
        differences += [it for it in local if local[it].read_bytes() != stored.sources[it]]
    if differences and (policy == "never" or (policy == "alone" and opening.is_shared)):
        _warn_of_running_code(opening, stored, classes, differences, policy)
    elif differences:
        may_go_back = policy == "always" or not opening.is_shared
        stored = _upgrade(opening, stored, classes, differences, may_go_back=may_go_back)
    for name in stored.absent_classes():
        if name not in classes:
            _warn_of_absent_class(opening, name)
    if classes:
        watch_files(opening.folder.path, _local_files(opening, stored).values())


def _stored_code(opening: Opening) -> _StoredCode:
    # Use a temporary client, so that the user's session does not begin before its first call.
    with contextlib.closing(
        Client.patient(opening.folder.bootstrap, opening.client.timeout)
    ) as own:
        return _StoredCode(*own.code())


def _local_files(opening: Opening, stored: _StoredCode) -> dict[str, Path]:
    """Return the local file that an import would find, for each stored file that exists here.

    A file that is missing here does not count, because another program may have installed it. The
    files of ready-made classes don't count either, because the leader upgrades them.
    """
    roots = [*opening.launcher.module_path, Path.cwd()]
    files = (it for it in stored.sources if not code_notes.is_note(it))
    found = {it: _root_of(it, roots) for it in files if not it.startswith("concoord/object/")}
    return {file: root / file for file, root in found.items() if root is not None}


def _root_of(file: str, roots: Sequence[Path]) -> Path | None:
    return next((root for root in roots if (root / file).is_file()), None)


def _warn_of_running_code(
    opening: Opening,
    stored: _StoredCode,
    classes: Sequence[str],
    differences: Sequence[str],
    policy: UpgradePolicy,
) -> None:
    path = opening.folder.path
    if policy == "never":
        cause = f'{path} is opened with upgrade="never"'
    else:
        cause = f'{path} is opened with upgrade="alone" beside another program'
    warn(
        f"{cause}, so the folder keeps its running code, without your version of "
        f"{', '.join(differences)}. To install your version, omit that option, or run "
        f"`{_command_line(opening, stored, classes or differences)}`"
    )


def _warn_of_absent_class(opening: Opening, name: str) -> None:
    removal = ["concoord", "upgrade", "-b", str(opening.folder.path), "--remove", name]
    warn(
        f"your code no longer defines {name}. {opening.folder.path} keeps its objects, but their "
        "calls fail until you define the class again. To delete the objects, run "
        f"`{shlex.join(removal)} --delete-objects`"
    )


def _upgrade(
    opening: Opening,
    stored: _StoredCode,
    classes: Sequence[str],
    differences: Sequence[str],
    *,
    may_go_back: bool,
) -> _StoredCode:
    """Install the local files, and return the new stored code.

    If `may_go_back`, a file may return to a replaced version, unless that drops a constraint.
    """
    path = opening.folder.path
    arguments = [*classes, *READY_MADE] if classes else [*differences]
    options = _options(stored, classes)
    if options.absent_namesakes:
        _refuse_namesake(opening, stored, classes, *options.absent_namesakes[0])
    arguments += options.words
    if may_go_back:
        arguments.append("--go-back")
    for warning in options.warnings:
        warn(warning)
    outcome = run_upgrade(opening, arguments, f"installing {', '.join(differences)} in {path}")
    if not outcome.has_succeeded:
        reason = edit_command.with_folder(outcome.reason, str(path))
        command = _command_line(opening, stored, classes or differences)
        advice = _failure_advice(opening, outcome, command)
        raise FolderError(f"the classes can't be installed in {path}: {reason}\n{advice}".strip())
    installed = _stored_code(opening)
    if outcome.earlier_files:
        say(f"{path} goes back to an earlier version of {', '.join(outcome.earlier_files)}.")
    for warning in outcome.warnings:
        say(f"Warning: {warning}")
    if outcome.earlier_backup:
        say(_restore_advice(opening, outcome.earlier_backup))
    if outcome.backup:
        say(f"The data before the migration is in {outcome.backup}.")
    return installed


def _refuse_namesake(
    opening: Opening, stored: _StoredCode, classes: Sequence[str], old: str, new: str
) -> NoReturn:
    command = _command_line(opening, stored, classes)
    raise FolderError(
        f"{new} would start without the objects of {old}, which {opening.folder.path} keeps "
        "although your code lacks that class. If the class has moved, run "
        f"`{command} --rename {old}={new}`. If it is another class, run `{command}`."
    )


def _failure_advice(opening: Opening, outcome: Outcome, command: str) -> str:
    """Return the command to run after a failed upgrade, or an empty text if no command helps.

    `command` repeats the upgrade in a shell.
    """
    if outcome.needs_force or outcome.earlier_files or outcome.has_undone_files:
        command += " --force"
    if outcome.needs_force:
        return (
            'To use the stored code, update your files or pass upgrade="never". To install your '
            f"version, run `{command}`."
        )
    if outcome.earlier_backup:
        return _restore_advice(opening, outcome.earlier_backup)
    if outcome.fits_by_dropping:
        return (
            "To save a backup, and drop all stored fields that the new classes lack before any "
            f"migration runs, run `{command} --drop-values`."
        )
    if _OPTION.search(outcome.reason):
        return f"To pass an option, run the upgrade yourself: `{command} ...`."
    return ""


def _restore_advice(opening: Opening, backup: Backup) -> str:
    saved = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(backup.time_ms / 1000))
    restore = ["concoord", "restore", backup.path, "-b", str(opening.folder.path), "--replace"]
    return (
        f"To return to the data from before that migration, and undo all writes since {saved}, "
        f"close the folder and run `{shlex.join(restore)}`."
    )


def _command_line(opening: Opening, stored: _StoredCode, classes: Sequence[str]) -> str:
    """Return a shell command that installs these classes, if it runs in the current folder."""
    modules = [name.rpartition(".")[0].replace(".", "/") for name in classes]
    files = [it + end for it in modules for end in (".py", "/__init__.py")]
    roots = dict.fromkeys(_root_of(it, opening.launcher.module_path) for it in files)
    needed = [str(it) for it in roots if it not in {None, Path.cwd(), _PACKAGE_ROOT}]
    variable = f"PYTHONPATH={shlex.quote(os.pathsep.join(needed))} " if needed else ""
    words = ["concoord", "upgrade", "-b", str(opening.folder.path), *classes]
    # Without classes that the program does not name, the options would have no effect.
    if any(not it.startswith("concoord.") for it in _unnamed(stored, classes)):
        words += _options(stored, classes).words
    words += ["--backups", str(opening.folder.own_path)]
    return variable + shlex.join(words)


def _options(stored: _StoredCode, classes: Sequence[str]) -> _Options:
    """Return the options for the hosted classes that the program does not name.

    A class that has moved to another module needs `--rename`. Without that option, the upgrade
    would treat the class as a new one that has no objects.
    """
    options = []
    warnings = []
    namesakes = []
    keeps_missing = bool(classes)
    for new in (it for it in classes if it not in stored.classes):
        for old in _unnamed(stored, classes):
            if _imported(old) is _imported(new) is not None:
                options += ["--rename", f"{old}={new}"]
            elif old.rpartition(".")[2] != new.rpartition(".")[2]:
                continue
            elif _imported(old) is None and old in stored.absent_classes():
                namesakes.append((old, new))
            elif _imported(old) is None:
                # The class may have moved. The upgrade then fails, and names both options.
                keeps_missing = False
            else:
                warnings.append(
                    f"{new} is installed as a new class, and lacks the objects of {old}, which "
                    "has the same name in another module"
                )
    words = [*options, "--keep-missing"] if keeps_missing else options
    return _Options(words, warnings, namesakes)


def _unnamed(stored: _StoredCode, classes: Sequence[str]) -> list[str]:
    return [it for it in stored.classes if it not in (*classes, *READY_MADE)]


def _imported(name: str) -> object:
    """Import a class by its dotted name, as the replica would. Return `None` if that fails."""
    module, _, cls = name.rpartition(".")
    try:
        with hosted_import():
            found = imported_module(module) or importlib.import_module(module)
    except (Exception, SystemExit):  # the upgrade reports this error later
        return None
    return getattr(found, cls, None)
