"""Connects the layers of the package, and loads each public name at its first use.

A program should pay only for what it uses: a worker needs no client, and a client needs no worker.
So `import concoord` loads no layer, and all functions here import what they need when they run.
"""

from __future__ import annotations

import importlib
import sys
import threading
from typing import TYPE_CHECKING, Any

from concoord._base import hooks, old_names

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

_NAMES_FOR_METHODS = {
    "concoord._base.duration": ("Duration",),
    "concoord._base.index": ("Index", "each"),
    "concoord._base.method_marks": ("internal", "readonly"),
    "concoord._base.numbered_migrations": ("migration",),
    "concoord._base.search": ("FieldsRow", "Row"),
    "concoord._base.recording": ("recorded", "unrecorded"),
    "concoord._client.existence": ("create", "exists", "remove"),
    "concoord._client.object_fields": ("fields",),
    "concoord._host.runtime.callers": ("Caller",),
    "concoord._host.runtime.functions": (
        "atomic",
        "call_when_lost",
        "caller",
        "emit",
        "fencing_token",
        "get",
        "object_name",
        "remove_self",
    ),
    "concoord._host.runtime.searches": ("any_of", "count", "distinct", "find", "one"),
    "concoord._host.runtime.sorted_dict": ("SortedDict",),
    "concoord._host.runtime.timers": ("call_at", "call_later", "cancel_later", "log_time", "wake"),
    "concoord._jobs.client.start": ("start_job",),
}

_NAMES_FOR_CLIENTS = {
    "concoord._client.editing": ("edit",),
    "concoord._client.event_readers": ("AsyncEvents", "Event", "Events"),
    "concoord._client.guards": ("guarded_by",),
    "concoord._client.history_records": ("History", "HistoryCaller", "HistoryRecord"),
    "concoord._client.index_rows": ("Rows",),
    "concoord._client.object_events": ("events",),
    "concoord._client.object_history": ("history",),
    "concoord._client.object_names": ("ObjectNames",),
    "concoord._client.opening": ("open",),
    "concoord._client.proxy": (
        "Party",
        "Proxy",
        "ProxyType",
        "batch",
        "close",
        "connect",
        "holders",
        "proxy_for",
        "text",
    ),
    "concoord._client.session": ("Session",),
    "concoord._client.session_batch": ("Batch",),
    "concoord._client.transaction": ("Transaction",),
}

HOMES = {
    name: module
    for module, names in (_NAMES_FOR_METHODS | _NAMES_FOR_CLIENTS).items()
    for name in names
}
"""For each public name of `concoord` that is written in Python: the module that defines it."""

SUBMODULES = ("exception", "standin")
"""A program can use these modules after a plain `import concoord`."""

_IMPORTED_FOR_CALLS = (
    "concoord._base.tracebacks",
    "concoord._client.remote_existence",
    "concoord._values.common",
    "concoord._values.exceptions",
    "concoord._values.instances",
    "concoord._values.map_keys",
    "concoord._values.zones",
    "datetime",
    "decimal",
    "uuid",
)
"""Further modules that a call imports when it first needs them, mostly through the extension."""


def load(name: str) -> Any:
    """Import a public name, and add it to the package. Python finds it there from then on."""
    if name in SUBMODULES:
        return importlib.import_module(f"concoord.{name}")
    if name in old_names.PROXY_BASES and _is_worker():
        return load("Proxy")
    if name not in HOMES:
        raise AttributeError(f"module 'concoord' has no attribute {name!r}")
    value = getattr(importlib.import_module(HOMES[name]), name)
    return vars(sys.modules["concoord"]).setdefault(name, value)


def load_all_before_fork() -> None:
    """If the process has other threads, load all names now.

    Otherwise another thread could be in the middle of an import at the fork. The child lacks that
    thread, and would wait forever for the half-imported module.
    """
    if threading.active_count() > 1:
        for module in (*HOMES.values(), *_IMPORTED_FOR_CALLS):
            importlib.import_module(module)
    # A thread may be importing a further module, such as `concoord.aio`. And `threading` does not
    # count the threads that a server in C has started. An import waits for the importing thread.
    for module in list(sys.modules):
        if module.startswith("concoord."):
            importlib.import_module(module)


def add_names_of_imported_modules() -> None:
    """Add the public names that need no import to the package.

    At the very end of a program, Python can import nothing. But a `__del__` may then still use a
    name for the first time, such as `concoord.close`.
    """
    package = vars(sys.modules["concoord"])
    for name, module in HOMES.items():
        # A daemon thread may be in the middle of the import, so the name can be missing.
        if value := getattr(sys.modules.get(module), name, None):
            package.setdefault(name, value)


def connect_layers() -> None:
    """Set the hooks of the lower layers, and make the old names of modules importable."""
    hooks.proxy_class = _proxy_class
    hooks.asyncio_proxy_class = _asyncio_proxy_class
    hooks.load_own_class = _load_own_class
    hooks.load_names_for_methods = _load_names_for_methods
    hooks.unguarded = _unguarded
    hooks.apart = _apart
    old_names.install()


def _is_worker() -> bool:
    from concoord._base import rules

    return rules.is_worker


def _proxy_class(name: str) -> Any:
    from concoord import proxy

    return getattr(proxy, name)


def _asyncio_proxy_class(name: str) -> Any:
    from concoord import aio

    return getattr(aio, name)


def _load_own_class(module: str, name: str) -> None:
    # Both arguments come from the network, so they only choose among the public names.
    if module != "concoord":
        for each in HOMES:
            load(each)
    elif name in HOMES:
        load(name)


def _load_names_for_methods() -> None:
    for names in _NAMES_FOR_METHODS.values():
        for name in names:
            load(name)


def _unguarded() -> AbstractContextManager[None]:
    from concoord._host.runtime import determinism

    return determinism.unguarded()


def _apart() -> AbstractContextManager[None]:
    from concoord._host.runtime import determinism

    return determinism.Apart()
