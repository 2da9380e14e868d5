"""Replicated objects: live, linearizable, fault-tolerant copies of an ordinary class.

>>> from concoord.proxy.counter import Counter
>>> c = Counter("127.0.0.1:14000, 127.0.0.1:14001")
>>> c.increment()
>>> c.getvalue()
1
"""

import atexit
import functools
import os
import sys
from typing import Any

from concoord._client.event_readers import AsyncEvents, Event, Events
from concoord._client.existence import create, exists, remove
from concoord._client.guards import guarded_by
from concoord._client.history_records import History, HistoryCaller, HistoryRecord
from concoord._client.index_rows import Rows
from concoord._client.later import AsyncProxy, BatchProxy
from concoord._client.object_events import events
from concoord._client.object_history import history
from concoord._client.object_names import ObjectNames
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
from concoord._client.transaction import Transaction
from concoord._concoord import __version__, before_fork, close_all, decode, encode
from concoord._duration import Duration
from concoord._folder.presence import leave_all_folders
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
from concoord._index import Index, each
from concoord._jobs.start import start_job
from concoord._mark import internal, readonly
from concoord._numbered import migration
from concoord._open import open as open  # noqa: A004 - in `__all__`, it would hide the built-in
from concoord._search import Row
from concoord._unrecorded import unrecorded
from concoord._waits import call_at, call_later, cancel_later, log_time, wake

__all__ = [
    "AsyncEvents",
    "AsyncProxy",
    "BatchProxy",
    "Caller",
    "Duration",
    "Event",
    "Events",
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
    "emit",
    "encode",
    "events",
    "exists",
    "fencing_token",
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
    "remove",
    "remove_self",
    "start_job",
    "text",
    "unrecorded",
    "wake",
]


@functools.cache
def _close_in_children_of(util: Any) -> None:
    """Make `multiprocessing` close the sessions of forked children, which skip `atexit`."""
    util.register_after_fork(close_all, lambda close: util.Finalize(None, close, exitpriority=0))


def _before_fork() -> None:
    before_fork()
    if "multiprocessing.util" in sys.modules:
        _close_in_children_of(sys.modules["multiprocessing.util"])


# This runs after `close_all`.
atexit.register(leave_all_folders)
# At exit, threads and listeners may still refer to proxies, so close the sessions explicitly.
atexit.register(close_all)
os.register_at_fork(before=_before_fork)
