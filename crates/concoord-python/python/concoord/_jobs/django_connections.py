"""Lets Django close its broken and expired connections around a task, as it does for a request."""

from __future__ import annotations

import sys
from typing import Any

from concoord._jobs.lease import log


def close_old() -> None:
    """Do that for this thread, if the program uses Django's databases."""
    try:
        if database := _database():
            database.close_old_connections()
    except Exception:
        log.exception("Django can't close its connections")


async def close_old_of_loop() -> None:
    """Do that for the thread in which Django makes the queries of coroutines."""
    if _database():
        await sys.modules["asgiref.sync"].sync_to_async(close_old)()


def _database() -> Any:
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    return sys.modules.get("django.db") if settings is not None and settings.configured else None
