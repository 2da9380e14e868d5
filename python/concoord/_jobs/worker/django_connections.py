"""Lets Django close its broken and expired connections around a task, as it does for a request."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, TypeVar

from concoord._jobs.worker.lease import log

if TYPE_CHECKING:
    from collections.abc import Awaitable

T = TypeVar("T")


def close_old() -> None:
    """Close this thread's broken and expired connections, if the program uses Django."""
    try:
        if database := _database():
            database.close_old_connections()
    except Exception:
        log.exception("Django can't close its connections")


def close_all() -> None:
    """Close the connections of a thread that is about to end."""
    try:
        if database := _database():
            database.connections.close_all()
    except Exception:
        log.exception("Django can't close its connections")


async def with_own_thread(work: Awaitable[T]) -> T:
    """Await `work` with its own thread and connections for Django's queries, as a request has."""
    if not _database():
        return await work
    asgiref = sys.modules["asgiref.sync"]
    context = asgiref.ThreadSensitiveContext()
    # Set the variable directly. `async with context` would keep an outer context, which exists if
    # the worker was started during a request.
    outer = asgiref.SyncToAsync.thread_sensitive_context.set(context)
    try:
        return await work
    finally:
        asgiref.SyncToAsync.thread_sensitive_context.reset(outer)
        # A cancelled query may still occupy the thread, so don't wait for the thread.
        if pool := asgiref.SyncToAsync.context_to_thread_executor.pop(context, None):
            pool.submit(close_all)
            pool.shutdown(wait=False)


def _database() -> Any:
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    return sys.modules.get("django.db") if settings is not None and settings.configured else None
