"""The names that private modules had in earlier releases.

Pickles and serialized values name the module of each class and function that they contain. Such
data must load here, and in the older release of a mixed cluster. So the old names can still be
imported, and the classes and functions that may be part of data still call themselves by them.
"""

from __future__ import annotations

import importlib
import sys
from importlib.machinery import ModuleSpec
from types import FunctionType, ModuleType

MOVED = {
    "concoord._aio": "concoord._client.aio",
    "concoord._determinism": "concoord._host.runtime.determinism",
    "concoord._host.format1": "concoord._host.legacy.format1",
    "concoord._host.object_waits": "concoord._waits",
    "concoord._host.other_objects": "concoord._host.runtime.functions",
    "concoord._later": "concoord._client.later",
    "concoord._lock_proxy": "concoord._client.lock_proxy",
    "concoord._proxy": "concoord._client.proxy",
    "concoord._session": "concoord._client.session",
}
"""The modules that define what a program or a hosted object can refer to, by their old names."""


def keep_old_name(name: str) -> None:
    """Give the classes and functions of a moved module its old name. Call it last."""
    # All get the same `str` object, as they did in 2.0: pickle writes an object only once.
    (old,) = (old for old, new in MOVED.items() if new == name)
    module = sys.modules[old] = sys.modules[name]
    package, _, attribute = old.rpartition(".")
    setattr(sys.modules[package], attribute, module)
    for value in vars(module).values():
        if isinstance(value, (type, FunctionType)) and value.__module__ == name:
            value.__module__ = old


class _Finder:
    """Imports a moved module if it is first needed by its old name."""

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in MOVED else None  # type: ignore[arg-type]

    def create_module(self, _: ModuleSpec) -> None:
        return None

    def exec_module(self, placeholder: ModuleType) -> None:
        sys.modules[placeholder.__name__] = importlib.import_module(MOVED[placeholder.__name__])


sys.meta_path.append(_Finder())
