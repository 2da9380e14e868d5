"""Calls that return a lock or a piece of work to the cluster, and are repeated until they run."""

from __future__ import annotations

import threading
import time
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any

from concoord._client.later import Call, hub
from concoord.exception import (
    AccessDeniedError,
    CallTimeoutError,
    ConcoordError,
    QuotaError,
    UnreachableError,
)

if TYPE_CHECKING:
    from concoord._concoord import Client

NO_REPLY = CallTimeoutError, UnreachableError

_REFUSED_SECONDS = 1
"""How long a call waits after it was refused."""


def send_in_background(client: Client, method: str, *args: Any) -> Future[Any]:
    """Repeat a call until the cluster runs it. The caller does not wait, so Ctrl-C works.

    Without the repetition, a session that survives an outage would hold its work for ever. Return
    the future of the first attempt.
    """
    # Stop repeating a denied call after the timeout, since the token may never get the right. If
    # the token has expired instead, its session ends soon anyway.
    denied_until = time.monotonic() + client.timeout

    def repeat(future: Future[Any]) -> None:
        error = future.exception()
        is_denied = isinstance(error, AccessDeniedError) and time.monotonic() < denied_until
        if isinstance(error, NO_REPLY):
            send()
        elif is_denied or isinstance(error, QuotaError):
            later = threading.Timer(_REFUSED_SECONDS, send)
            later.daemon = True
            later.start()

    def send() -> Future[Any]:
        try:
            (future,) = hub().start(client, [Call(method, args, {})])
        except ConcoordError as error:
            future = Future()
            future.set_exception(error)
        else:
            future.add_done_callback(repeat)
        return future

    return send()
