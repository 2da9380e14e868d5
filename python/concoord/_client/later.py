"""Sends calls without waiting for them. A thread completes their futures."""

from __future__ import annotations

import contextlib
import os
import threading
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._client.green import wait_readable
from concoord._concoord import Gather

if TYPE_CHECKING:
    from concoord._concoord import Client


class Call(NamedTuple):
    """The method and the arguments of a call."""

    method: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class Hub:
    """The thread that completes the futures of this process."""

    def __init__(self) -> None:
        """Start the thread."""
        self.process = os.getpid()
        self._gather = Gather()
        # Reentrant: a finalizer or signal handler may make calls while its thread holds the lock.
        self._lock = threading.RLock()
        self._futures: dict[int, Future[Any]] = {}
        self._last_number = 0
        threading.Thread(target=self._run, name="concoord-futures", daemon=True).start()

    def start(self, client: Client, calls: list[Call]) -> list[Future[Any]]:
        """Send calls together, and return their futures. The calls take effect in their order."""
        with self._lock:
            first = self._last_number + 1
            self._last_number += len(calls)
            futures: list[Future[Any]] = [Future() for _ in calls]
            for future in futures:
                # A call can't be cancelled once it was sent. Mark it before, since a result may
                # arrive before `start` returns.
                future.set_running_or_notify_cancel()
            self._futures.update(enumerate(futures, first))
        numbered = list(enumerate(calls, first))
        try:
            client.start(self._gather, numbered)
        except BaseException:
            with self._lock:
                for number, *_ in numbered:
                    self._futures.pop(number, None)
            raise
        return futures

    def _run(self) -> None:
        while True:
            wait_readable(self._gather)
            for number, is_raised, value in self._gather.take():
                with self._lock:
                    future = self._futures.pop(number, None)
                if future is None:
                    # A signal handler ended `start` with an exception after the call was sent.
                    continue
                # A callback of the future may raise `SystemExit`, which must not end this thread.
                with contextlib.suppress(BaseException):
                    if is_raised:
                        future.set_exception(value)
                    else:
                        future.set_result(value)


_hub: Hub | None = None
_hub_lock = threading.RLock()


def hub() -> Hub:
    """Return the hub of this process. A forked process creates its own."""
    global _hub
    with _hub_lock:
        if _hub is None or _hub.process != os.getpid():
            _hub = Hub()
        return _hub
