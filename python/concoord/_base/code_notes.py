"""Reads and writes the *notes* of hosted code: generated files among its stored source files.

A note has facts that later code needs about this code or about earlier versions of it, such as the
migrations that have run. Notes exist from cluster version 5 on. They change together with the code,
and backups contain them. They are not part of the fingerprint. Each note is one comment with a JSON
object. `code_notes.rs` in `concoord-protocol` has the same names.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Mapping

_FOLDER = "concoord/notes/"

ABSENT_CLASSES = f"{_FOLDER}absent_classes.py"
"""The hosted classes that the code no longer defines. See `_host/code/absent_classes.py`."""

INSTALLED_MIGRATIONS = f"{_FOLDER}installed_migrations.py"
"""The migrations that this version of the code has. See `_host/code/known_migrations.py`."""

RUN_MIGRATIONS = f"{_FOLDER}run_migrations.py"
"""All migrations that have run. A rollback keeps this note."""

INDEX_ENTRIES = f"{_FOLDER}index_entries.py"
"""Marks code whose indexes keep `None`. See `_host/old_versions/version5_indexes.py`."""

RENAMED_CLASSES = f"{_FOLDER}renamed_classes.py"
"""The former names of the hosted classes. See `_host/runtime/starters.py`."""

FINDINGS = f"{_FOLDER}findings.py"
"""What a comparison with the installed code has found. `next_code.rs` takes this note out."""

OUTLINES = f"{_FOLDER}outlines/"
"""The folder with a description of each module's classes. See `_host/migration/outlines.py`."""

PACKAGE_OUTLINES = f"{_FOLDER}package_outlines.py"
"""The same for all imported packages. See `_host/migration/package_outlines.py`."""

VERSIONS = f"{_FOLDER}versions.py"
"""The fingerprint of stored code, which `package_changes.rs` adds for a worker."""

CHANGED_CLASS = f"{_FOLDER}changed_class.py"
"""A class that a package has changed since then. `package_changes.rs` takes this note out."""

_OF_OLD_CODE = f"{_FOLDER}old/"
"""Precedes the names of the old code's notes, which a worker gets to export that code's objects."""


def outlines_in(sources: dict[str, bytes]) -> list[Any]:
    """Return the contents of all outlines."""
    return [read(sources, file) for file in sources if file.startswith(OUTLINES)]


def take_old_notes(sources: dict[str, bytes]) -> dict[str, bytes]:
    """Remove the notes of the old code from the sources, and return them by their own names."""
    files = [it for it in sources if it.startswith(_OF_OLD_CODE)]
    return {file.removeprefix(_OF_OLD_CODE): sources.pop(file) for file in files}


def is_note(file: str) -> bool:
    """Return whether a stored file is a note."""
    return file.startswith(_FOLDER)


def is_outline(file: str) -> bool:
    """Return whether a stored file describes classes."""
    return file.startswith(OUTLINES) or file == PACKAGE_OUTLINES


def read(sources: dict[str, bytes], note: str) -> dict[str, Any]:
    """Return the contents of a note. They are empty if the code lacks the note."""
    contents: dict[str, Any] = json.loads(sources.get(note, b"{}").removeprefix(b"# "))
    return contents


def write(sources: dict[str, bytes], note: str, contents: Mapping[str, Any]) -> None:
    """Add a note to the source files, unless it would be empty."""
    if contents:
        sources[note] = f"# {json.dumps(contents, sort_keys=True)}\n".encode()
