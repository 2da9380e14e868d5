"""Loads what hosted files import lazily (Python 3.15), so that the fingerprint covers it.

That happens after the classes are loaded, and failures are ignored. So a `lazy import` can still
break a cycle, or name an optional package.

Release 2.1 has stored fingerprints without these modules, and they must still match. So new code
with lazy imports gets the file `MARK`, and stored code without it stays lazy.
"""

from __future__ import annotations

import contextlib
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Container

MARK = "concoord/lazy_imports.py"


class LazyImports:
    """Records the lazy imports that are declared after this object was created."""

    def __init__(self) -> None:
        """Start to note them."""
        self._noted: list[tuple[str, str, tuple[str, ...]]] = []
        if sys.version_info >= (3, 15):
            sys.set_lazy_imports_filter(self._note)

    def load(self, sources: dict[str, bytes], hosted: Container[str], *, is_new: bool) -> None:
        """Perform the lazy imports that the cluster's source files and hosted modules declare."""
        # The list grows during the loop.
        for importer, module, names in self._noted if is_new or MARK in sources else ():
            loader = getattr(sys.modules.get(importer), "__loader__", None)
            if importer in hosted or getattr(loader, "path", None) in sources:
                sources.setdefault(MARK, b"# The fingerprint of this code covers lazy imports.\n")
                with contextlib.suppress(Exception, SystemExit):
                    __import__(module, fromlist=names)

    def _note(self, importer: str, module: str, names: tuple[str, ...] | None) -> bool:
        self._noted.append((importer, module, names or ()))
        return True
