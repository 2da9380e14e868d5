"""The names that private modules had in earlier releases.

Pickles and serialized values name the module of each class and function that they contain. Such
data must load, and a replayed call must give the same bytes. So the old names can still be
imported, and the classes and functions that may be part of data still call themselves by them.
"""

from __future__ import annotations

import importlib
import sys
from importlib.machinery import ModuleSpec
from types import FunctionType, ModuleType

MOVED = {
    "concoord._aio": "concoord._client.aio",
    "concoord._block": "concoord._base.block",
    "concoord._determinism": "concoord._host.runtime.determinism",
    "concoord._facets": "concoord._base.facets",
    "concoord._forwarding": "concoord._values.forwarding",
    "concoord._host.format1": "concoord._host.old_versions.format1",
    "concoord._host.object_waits": "concoord._host.runtime.timers",
    "concoord._host.other_objects": "concoord._host.runtime.functions",
    "concoord._index": "concoord._base.index",
    "concoord._interface": "concoord._base.interface",
    "concoord._lock_proxy": "concoord._client.lock_proxy",
    "concoord._mark": "concoord._base.method_marks",
    "concoord._numbered": "concoord._base.numbered_migrations",
    "concoord._open": "concoord._client.opening",
    "concoord._proxy": "concoord._client.proxy",
    "concoord._schedules": "concoord._jobs.schedules",
    "concoord._schedules.calls": "concoord._jobs.schedules.calls",
    "concoord._schedules.rules": "concoord._jobs.schedules.rules",
    "concoord._search": "concoord._base.search",
    "concoord._session": "concoord._client.session",
    "concoord._unrecorded": "concoord._base.recording",
    "concoord._waits": "concoord._host.runtime.timers",
}
"""The modules that stored objects or stored source can refer to, by their old names."""

PROXY_BASES = ("AsyncProxy", "BatchProxy")
"""Base classes of generated proxies that stored source may import. A worker gives it `Proxy`."""


def install() -> None:
    """Make the old names importable."""
    # This finder must come first. Otherwise Python would load the files of a moved folder a second
    # time, under its old name.
    sys.meta_path.insert(0, _Finder())


def add_old_names(name: str) -> list[str]:
    """Enter a moved module in `sys.modules` under its old names, and return these names."""
    old_names = [old for old, new in MOVED.items() if new == name]
    for old in old_names:
        sys.modules[old] = sys.modules[name]
        package, _, attribute = old.rpartition(".")
        setattr(sys.modules[package], attribute, sys.modules[name])
    return old_names


def keep_old_name(name: str) -> None:
    """Set `__module__` of the classes and functions of a moved module to its old name.

    Their pickles then stay the same. Call this at the end of the module.
    """
    # All get the very same `str` object, as before the move. Pickle writes a repeated object only
    # once, so equal copies of the string would change the bytes of a pickle.
    (old,) = add_old_names(name)
    for value in vars(sys.modules[name]).values():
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
