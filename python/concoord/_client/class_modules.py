"""Provides the module of each built-in class, as in `concoord.object.lock`.

Pickles and `concoord replica -o` name a class by this module. Only the classes of release 2.0 have
files, which type checkers and `pkgutil` need. The modules of later classes are created here.
"""

from __future__ import annotations

import importlib
import sys
from importlib.machinery import ModuleSpec
from typing import TYPE_CHECKING, Any

from concoord._concoord import BUILTIN_CLASSES

if TYPE_CHECKING:
    from types import ModuleType


def ready_made_proxy(package: str, name: str) -> Any:
    """Import one of `READY_MADE` from its module in `concoord.proxy` or `concoord.aio`."""
    return getattr(importlib.import_module(f"{package}.{name.lower()}"), name)


class ClassModules:
    """A finder for `sys.meta_path`. Each of its modules has one class of a package."""

    def __init__(self, package: str) -> None:
        """Provide the modules of this package."""
        self._package = package
        names = (dotted.rpartition(".")[2] for dotted in BUILTIN_CLASSES)
        self._classes = {f"{package}.{name.lower()}": name for name in names}

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        """Find a module, as `importlib.abc.MetaPathFinder` does."""
        return ModuleSpec(name, self) if name in self._classes else None  # type: ignore[arg-type]

    def create_module(self, _: ModuleSpec) -> None:
        """Let Python create an empty module."""

    def exec_module(self, module: ModuleType) -> None:
        """Add the class to its module."""
        name = self._classes[module.__name__]
        setattr(module, name, getattr(sys.modules[self._package], name))
