"""Imports the class that `-o module.Class` names, and explains errors.

The current folder comes last in the module path, so its files replace no installed module. That is
not enough if other users can write to it, as to /tmp: many modules try to import others that are
not installed. So in such a folder, the files of other users are ignored.
"""

from __future__ import annotations

import importlib.util
import os
import stat
import sys
from importlib import machinery
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

from concoord._base import tracebacks
from concoord._base.hosted_import import hosted_import
from concoord._host.code.class_names import class_name_error, is_class_name, is_dotted_name
from concoord._values.module_classes import classes_of

if TYPE_CHECKING:
    from types import ModuleType


class LoadError(Exception):
    """The class can't be loaded. The message says why and what to do."""


def add_current_folder() -> None:
    """Append the current folder to the module path."""
    folder = Path.cwd()
    if str(folder) not in sys.path:
        sys.path.append(str(folder))
        if folder.stat().st_mode & (stat.S_IWGRP | stat.S_IWOTH):
            sys.path_importer_cache[str(folder)] = _SharedFolderFinder(folder)


def load_class(name: str, *, is_local: bool = True) -> type:
    """Import a class by its dotted name, from the module path or the current folder.

    `is_local` is false if the cluster provides the files.
    """
    if is_local and not (is_class_name(name) or is_dotted_name(name)):
        raise LoadError(class_name_error(name))
    module_name, _, class_name = name.rpartition(".")
    with hosted_import():
        module = load_module(module_name, name, is_local=is_local)
    found = getattr(module, class_name, None)
    if isinstance(found, type):
        return found
    file, folders = getattr(module, "__file__", None), getattr(module, "__path__", None)
    if is_local and folders and not file:
        message = (
            f"no module named '{module_name}' for {name}: {next(iter(folders))} is only a folder. "
            "Run the command in the folder of the module"
        )
        raise LoadError(message)
    classes = [each.__name__ for each in vars(module).values() if _is_of(module_name, each)]
    message = f"module '{module_name}' has no class '{class_name}'"
    if classes:
        message += f"; it has {', '.join(classes)}"
    if is_local and file:
        message += f" (imported from {file})"
    raise LoadError(message)


def load_classes(name: str) -> list[type]:
    """Import a class by its dotted name, or else the classes of the module with that name."""
    return load_classes_of_module(name) or [load_class(name)]


def load_classes_of_module(name: str) -> list[type]:
    """Import the classes to host of a module. Return nothing if the name is no module."""
    add_current_folder()
    with hosted_import():
        if not _is_module(name):
            return []
        module = load_module(name, name)
    try:
        return classes_of(module)
    except ValueError as error:
        raise LoadError(str(error)) from error


def _is_module(name: str) -> bool:
    parent, _, last = name.rpartition(".")
    if not last.isidentifier() and not is_dotted_name(f"{name}.Class"):
        return False
    try:
        # A package may have a class with the name of one of its modules.
        if parent and isinstance(getattr(load_module(parent, name), last, None), type):
            return False
        spec = importlib.util.find_spec(name)
    except (ImportError, ValueError):
        return False
    # Ignore namespace packages, since Python takes any folder for one.
    return spec is not None and spec.origin is not None


def load_module(module_name: str, name: str, *, is_local: bool = True) -> ModuleType:
    """Import the module of what a user has named, as `load_class` does."""
    add_current_folder()
    if is_local:
        _check_not_hidden(module_name, Path.cwd())
    try:
        return importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        missing = error.name or ""
        if module_name != missing and not module_name.startswith(f"{missing}."):
            raise LoadError(_failed(module_name, error)) from error
        raise LoadError(_not_found(missing, name)) from error
    except (Exception, SystemExit) as error:
        raise LoadError(_failed(module_name, error)) from error


class _SharedFolderFinder(machinery.FileFinder):
    """Finds only modules of this user, of root, of the caller of sudo and of the folder's owner."""

    def __init__(self, folder: Path) -> None:
        super().__init__(
            str(folder),
            (machinery.ExtensionFileLoader, machinery.EXTENSION_SUFFIXES),
            (_UncachedLoader, machinery.SOURCE_SUFFIXES),
            (machinery.SourcelessFileLoader, machinery.BYTECODE_SUFFIXES),
        )
        self._owners = {os.geteuid(), 0, int(os.environ.get("SUDO_UID") or 0), folder.stat().st_uid}

    def find_spec(self, fullname: str, target: Any = None) -> machinery.ModuleSpec | None:
        spec = super().find_spec(fullname, target)
        if spec is None:
            return None
        paths = filter(None, [spec.origin, *(spec.submodule_search_locations or ())])
        return spec if all(os.lstat(path).st_uid in self._owners for path in paths) else None


class _UncachedLoader(machinery.SourceFileLoader):
    """Ignores `__pycache__`, which another user may have created."""

    def path_stats(self, path: str) -> NoReturn:
        # Python uses no cache for a source without a modification time.
        raise OSError(path)


def _check_not_hidden(module_name: str, folder: Path) -> None:
    """Raise `LoadError` if the folder contains the module, but an import would not load it."""
    top, *rest = module_name.split(".")
    stem = folder.joinpath(top, *rest)
    file = next(filter(os.path.isfile, [f"{stem}/__init__.py", f"{stem}.py"]), None)
    if file is None or top in {"concoord", "__main__"}:
        return
    local = machinery.PathFinder.find_spec(top, [str(folder)])
    used = importlib.util.find_spec(top)
    if used is None:
        message = (
            f"module '{top}' in {folder} is ignored, because it belongs to another user and others "
            "can write to this folder: copy it to a folder of your own"
        )
        raise LoadError(message)
    if local and used.origin and Path(used.origin).resolve() != Path(local.origin or "").resolve():
        message = (
            f"{file} is shadowed by the module '{top}' ({used.origin}): rename yours, or run the "
            "command in another folder to use that one"
        )
        raise LoadError(message)


def _is_of(module_name: str, each: object) -> bool:
    return isinstance(each, type) and each.__module__ == module_name


def _not_found(missing: str, name: str) -> str:
    outer, _, inner = missing.rpartition(".")
    module = sys.modules.get(outer)
    if module is not None and inner == "py":
        return class_name_error(name)
    if isinstance(getattr(module, inner, None), type):
        return f"{missing} is a class, not a module: move {name} to the top level of its file"
    return (
        f"no module named '{missing}' for {name}: run the command in the folder of the module, or "
        "add that folder to PYTHONPATH"
    )


def _failed(module_name: str, error: BaseException) -> str:
    return f"module '{module_name}' can't be imported:\n{tracebacks.user_text(error)}"
