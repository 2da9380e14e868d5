"""Finds out whether other releases of packages define their classes as the stored code's did.

A cluster may accept other patch releases without converting its objects. That is safe only if each
class keeps its name and its shape. `package_changes.rs` in `concoord-server` asks for this check.
"""

from __future__ import annotations

import functools
import importlib
import sys
from typing import TYPE_CHECKING

from concoord._base import code_notes
from concoord._host.code import builds
from concoord._host.code.fingerprint import Packages
from concoord._host.migration.package_outlines import Described
from concoord._host.migration.shapes import is_nameless, is_same, shape_of, shapes_in
from concoord._host.runtime.determinism import Apart

if TYPE_CHECKING:
    from types import ModuleType

    from concoord._host.migration.shapes import Shape


class Releases:
    """Compares the packages of this host with the `versions` in the fingerprint of other code."""

    def __init__(self, versions: dict[str, str], notes: dict[str, bytes]) -> None:
        """Take the entries of that fingerprint, and the notes of that code."""
        stored = builds.stored_in(notes)
        present = builds.installed(
            {name: builds.without_label(it) for name, it in versions.items()}
        )
        self._reinstalled = {
            name for name, it in stored.items() if present.get(name, it)["digest"] != it["digest"]
        }
        self._versions = versions
        self._packages = Packages()

    def former(self, module: str) -> tuple[str, str] | None:
        """Return the package of an imported module with its other version, if the two differ."""
        file = getattr(sys.modules.get(module), "__file__", None)
        if (package := self._packages.owner(file or "")) is None:
            return None
        name, version = package
        former = self._versions.get(name, version)
        is_equal = builds.without_label(former) == version and name not in self._reinstalled
        return None if is_equal else (name, former)


def changed_class(
    notes: dict[str, bytes],
    versions: dict[str, str],
    imported: dict[str, ModuleType],
    *,
    has_same_files: bool,
) -> str | None:
    """Name a class that differs from its outline in the `notes` of code with these `versions`.

    If this worker `has_same_files` as that code, only a package can have caused a difference. The
    user's classes then count too, since they may take their fields from a package. So does a new
    class whose pickles lack names, since no outline would tell these names after the next update.
    """
    with Apart():
        releases = Releases(versions, notes)
        updated = {name: it for name, it in imported.items() if releases.former(name)}
        packages = {name.partition(".")[0] for name in updated}
        described = Described.read(notes)
        for name, shape in described.shapes.items():
            module = name.partition(":")[0]
            stem = module.replace(".", "/")
            is_own = f"{stem}.py" in notes or f"{stem}/__init__.py" in notes
            is_checked = has_same_files if is_own else module.partition(".")[0] in packages
            if is_checked and not module.startswith("concoord.") and _differs(name, shape):
                return name.replace(":", ".")
        if has_same_files and code_notes.PACKAGE_OUTLINES in notes:
            for module, it in updated.items():
                for cls, shape in shapes_in(it):
                    if (
                        is_nameless(shape)
                        and f"{module}:{cls.__qualname__}" not in described.shapes
                    ):
                        return f"{module}.{cls.__qualname__}"
    return None


def present_class(name: str) -> type | None:
    """Return the class that a name of the form `module:Class` refers to, if there is one."""
    module, _, path = name.partition(":")
    try:
        found = functools.reduce(getattr, path.split("."), importlib.import_module(module))
    except Exception:
        return None
    return found if isinstance(found, type) else None


def _differs(name: str, old: Shape) -> bool:
    cls = present_class(name)
    return cls is None or not is_same(old, shape_of(cls))
