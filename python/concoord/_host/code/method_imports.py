"""Loads the packages that only methods import, so that the fingerprint and the outlines cover them.

An object may store instances of their classes. Failures are ignored, so a method can still import
an optional package.

New code lists these imports in the file `LIST`, and each worker repeats them. Stored code without
that file keeps its fingerprint. The list is no note, since clusters before version 5 drop notes.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from concoord._base import code_notes
from concoord._host.runtime import determinism

if TYPE_CHECKING:
    from collections.abc import Sequence

LIST = "concoord/method_imports.py"
"""Has each module with the names that are imported from it."""


def write(sources: dict[str, bytes], classes: Sequence[type]) -> None:
    """Add the list for these classes to the `sources` of new code."""
    if classes:
        from concoord._host.check import imports  # most workers never need it

        code_notes.write(sources, LIST, imports.of_packages(classes, sources))


def load(sources: dict[str, bytes]) -> set[str]:
    """Perform the listed imports, and return the names of their modules."""
    listed = code_notes.read(sources, LIST)
    # An import that fails may load other packages first. So all workers try it, by the same rules.
    with determinism.loading(determinism.Code.STORED):
        for module, names in listed.items():
            with contextlib.suppress(Exception, SystemExit):
                __import__(module, fromlist=names)
    return set(listed)
