"""Waits for replies in Python code: for batches, and for all calls under gevent and eventlet.

gevent and eventlet run many green threads in one thread. A wait in native code would block all of
them, and would never end if one of them holds the lock. The `select` module that they patch lets
other green threads run.
"""

from __future__ import annotations

import importlib
import itertools
import select
import sys
import weakref
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from concoord._concoord import Client, Gather, SentCalls

_numbers = itertools.count(1 << 40)
"""The numbers of green threads.

They start far above the numbers of asyncio tasks, which may share the session.
"""

_callers: weakref.WeakKeyDictionary[Any, int] = weakref.WeakKeyDictionary()


def is_patched() -> bool:
    """Return whether `select` lets other green threads run."""
    gevent = sys.modules.get("gevent.monkey")
    eventlet = sys.modules.get("eventlet.patcher")
    return bool(
        (gevent is not None and gevent.is_module_patched("select"))
        or (eventlet is not None and eventlet.is_monkey_patched("select"))
    )


def caller() -> int:
    """Return the caller number of the running green thread."""
    current = importlib.import_module("greenlet").getcurrent()
    if current not in _callers:
        _callers[current] = next(_numbers)
    return _callers[current]


def call(client: Client, method: str, args: tuple[Any, ...], kwargs: dict[str, Any] | None) -> Any:
    """Call an object. Let other green threads run until the reply arrives."""
    with client.send(method, args, kwargs) as sent:
        while (results := sent.results()) is None:
            wait_readable(sent)
        ((is_raised, value),) = results
        if is_raised:
            raise value
        return value


def wait_readable(source: Gather | SentCalls) -> None:
    """Wait until the file descriptor is readable."""
    if hasattr(select, "poll"):
        poll = select.poll()
        poll.register(source, select.POLLIN)
        poll.poll()
    else:
        # eventlet removes `poll`. Only its `select` takes descriptors above 1023.
        select.select([source], [], [])
