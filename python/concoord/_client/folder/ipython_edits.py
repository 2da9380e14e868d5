"""Tells a user of IPython or Jupyter when a file of the hosted classes has changed since `open`.

`%autoreload` changes the classes in the program, but the replica keeps its stored code. The check
runs before each cell, as an event handler of IPython.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from concoord._client.folder.notices import say

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

_texts_by_folder: dict[Path, dict[Path, bytes | None]] = {}
"""For each data folder, the contents of its local source files at the last check."""


def watch_files(folder: Path, files: Iterable[Path]) -> None:
    """Warn of later edits of these files, if this program runs in IPython."""
    get_shell = getattr(sys.modules.get("IPython"), "get_ipython", None)
    shell = get_shell and get_shell()
    if shell is None:
        return
    if not _texts_by_folder:
        shell.events.register("pre_run_cell", _warn_of_edits)
    _texts_by_folder[folder] = {file: _text_of(file) for file in files}


def _warn_of_edits(*_: object) -> None:
    for folder, known in _texts_by_folder.items():
        present = {file: _text_of(file) for file in known}
        if edited := [file.name for file in known if present[file] != known[file]]:
            say(
                f"{folder} keeps its running code, without your edit of {', '.join(edited)}. To "
                "install the edit, call `concoord.open` again"
            )
        known.update(present)


def _text_of(file: Path) -> bytes | None:
    try:
        return file.read_bytes()
    except OSError:
        return None
