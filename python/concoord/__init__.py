"""`concoord.open` stores ordinary Python objects in a folder, or on several replicas.

Write a class in a module, here `shop.py`:

>>> import concoord
>>> @concoord.atomic
... class Account:
...     def __init__(self):
...         self.balance = 0
...
...     def deposit(self, amount):
...         self.balance += amount
...         return self.balance

Open a folder, get an object by its class and its name, and call its methods:

>>> from shop import Account
>>> db = concoord.open("./data", Account)
>>> db.get(Account, "alice").deposit(50)
50
>>> db.get(Account, "alice").balance
50

The object outlives the program. For a cluster that survives the failure of a host, pass the
addresses of its replicas instead: `concoord.open("db1:14000,db2:14000,db3:14000")`.

Each of these names has its own `help`. In the examples there, `db` is the result of `open`.

- `concoord.open`: folders, addresses and changed code.
- `concoord.Session`: `db.get`, searches, transactions, batches and queues of jobs.
- `concoord.atomic`, `concoord.readonly`, `concoord.Index`: what a class can declare.
- `concoord.get`, `concoord.call_later`, `concoord.emit`: what a method can call.
- `concoord.exception`: each error, and whether the failed call had an effect.
- `concoord.aio`: the same interface for asyncio.
- `concoord.testing`: objects without a cluster, and clusters for tests.
"""

import atexit
import functools
import logging  # noqa: F401 - for its fork hooks: see the last lines
import os
import sys
from typing import TYPE_CHECKING, Any

from concoord import _wiring
from concoord._base import no_fork as _no_fork  # noqa: F401 - for its fork hooks
from concoord._concoord import __version__, before_fork, close_all, decode, encode

# Only type checkers and editors follow these imports. `_wiring` loads each name at its first use.
if TYPE_CHECKING:
    from concoord import exception as exception
    from concoord import standin as standin
    from concoord._base.duration import Duration
    from concoord._base.index import Index, each
    from concoord._base.method_marks import internal, readonly
    from concoord._base.numbered_migrations import migration
    from concoord._base.recording import recorded, unrecorded
    from concoord._base.search import FieldsRow, Row
    from concoord._client.editing import edit
    from concoord._client.event_readers import AsyncEvents, Event, Events
    from concoord._client.existence import create, exists, remove
    from concoord._client.guards import guarded_by
    from concoord._client.history_records import History, HistoryCaller, HistoryRecord
    from concoord._client.index_rows import Rows
    from concoord._client.object_events import events
    from concoord._client.object_fields import fields
    from concoord._client.object_history import history
    from concoord._client.object_names import ObjectNames
    from concoord._client.opening import open as open  # noqa: A004 - in `__all__`, it would hide the built-in
    from concoord._client.proxy import (
        Party,
        Proxy,
        ProxyType,
        batch,
        close,
        connect,
        holders,
        proxy_for,
        text,
    )
    from concoord._client.session import Session
    from concoord._client.session_batch import Batch
    from concoord._client.transaction import Transaction
    from concoord._host.runtime.callers import Caller
    from concoord._host.runtime.functions import (
        atomic,
        call_when_lost,
        caller,
        emit,
        fencing_token,
        get,
        object_name,
        remove_self,
    )
    from concoord._host.runtime.searches import any_of, count, distinct, find, one
    from concoord._host.runtime.sorted_dict import SortedDict
    from concoord._host.runtime.timers import call_at, call_later, cancel_later, log_time, wake
    from concoord._jobs.client.start import start_job

__all__ = [
    "AsyncEvents",
    "Batch",
    "Caller",
    "Duration",
    "Event",
    "Events",
    "FieldsRow",
    "History",
    "HistoryCaller",
    "HistoryRecord",
    "Index",
    "ObjectNames",
    "Party",
    "Proxy",
    "ProxyType",
    "Row",
    "Rows",
    "Session",
    "SortedDict",
    "Transaction",
    "__version__",
    "any_of",
    "atomic",
    "batch",
    "call_at",
    "call_later",
    "call_when_lost",
    "caller",
    "cancel_later",
    "close",
    "connect",
    "count",
    "create",
    "decode",
    "distinct",
    "each",
    "edit",
    "emit",
    "encode",
    "events",
    "exists",
    "fencing_token",
    "fields",
    "find",
    "get",
    "guarded_by",
    "history",
    "holders",
    "internal",
    "log_time",
    "migration",
    "object_name",
    "one",
    "proxy_for",
    "readonly",
    "recorded",
    "remove",
    "remove_self",
    "start_job",
    "text",
    "unrecorded",
    "wake",
]

_wiring.connect_layers()

if not TYPE_CHECKING:  # a checker would accept any attribute
    __getattr__ = _wiring.load


def __dir__() -> list[str]:
    return sorted({*globals(), *_wiring.HOMES, *_wiring.SUBMODULES})


@functools.cache
def _close_in_children_of(util: Any) -> None:
    """Make `multiprocessing` close the sessions of forked children, which skip `atexit`."""
    util.register_after_fork(close_all, lambda close: util.Finalize(None, close, exitpriority=0))


def _before_fork() -> None:
    before_fork()
    if "multiprocessing.util" in sys.modules:
        _close_in_children_of(sys.modules["multiprocessing.util"])


def _leave_all_folders() -> None:
    if presence := sys.modules.get("concoord._client.folder.presence"):
        presence.leave_all_folders()


# Exit handlers run in reverse order. So the handlers that a program registers after its import of
# this package run first, and can still make calls.
atexit.register(_wiring.add_names_of_imported_modules)
atexit.register(_leave_all_folders)
# At exit, threads and listeners may still refer to proxies, so close the sessions explicitly.
atexit.register(close_all)
os.register_at_fork(before=_before_fork)
# These hooks also run in reverse order. So the imports happen before `logging` takes its lock,
# which an importing thread may need.
os.register_at_fork(before=_wiring.load_all_before_fork)
