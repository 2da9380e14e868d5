"""Finds the Python that runs the replica of a data folder."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from concoord.exception import FolderError


def python_program() -> str:
    """Return the path of this program's Python, or raise `FolderError` if there is none.

    That is `sys.executable`, unless another program, such as uWSGI, has Python built in.
    """
    executable = sys.executable or ""
    if "python" in Path(executable).name.lower():
        return executable
    if getattr(sys, "frozen", False):
        raise FolderError(
            "a folder needs a Python program for its replica, and a frozen program has none: "
            "install this program with pip, or open the address of a `concoord replica`"
        )
    # Only Python's own command line sets `orig_argv`, whatever the name of the program is.
    if executable and sys.orig_argv:
        return executable
    installed = Path(sys.prefix, "bin", f"python{sys.version_info.major}.{sys.version_info.minor}")
    if os.access(installed, os.X_OK):
        return str(installed)
    raise FolderError(
        f"a folder needs a Python program for its replica, but sys.executable is {executable!r}, "
        f"and {installed} is missing: before you open the folder, set sys.executable to the path "
        "of the `python` that has your packages"
    )
