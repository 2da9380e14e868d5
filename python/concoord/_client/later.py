"""Proxies that return futures, and the thread that completes them."""

from __future__ import annotations

import contextlib
import os
import threading
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any

from concoord._base.block import refuse_in_block
from concoord._base.duration import Duration, optional_seconds
from concoord._base.old_names import keep_old_name
from concoord._client.batch import Call
from concoord._client.green import wait_readable
from concoord._client.ownership import closed_client
from concoord._client.proxy import Proxy
from concoord._concoord import Gather

if TYPE_CHECKING:
    from concoord._concoord import Client

BATCH_CALLS_MAX = 1000
"""How many calls a `BatchProxy` collects before it sends them."""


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


class FutureProxy(Proxy):
    """A proxy whose methods return futures. The end of a `with` block waits for all of them."""

    __slots__ = ("_unfinished",)

    def _use(self, client: Client) -> None:
        super()._use(client)
        self._unfinished: set[Future[Any]] = set()

    async def _return_session(self) -> None:
        # Keep the futures, because the futures of unsent calls must still get `ClosedError`.
        self._client = closed_client(type(self), self._client)

    def _remember(self, future: Future[Any]) -> None:
        self._unfinished.add(future)
        future.add_done_callback(self._unfinished.discard)

    def __exit__(self, kind: object = None, *_: object) -> None:
        """Wait for all calls unless the block raised, and close the proxy."""
        if kind is None:
            for future in list(self._unfinished):
                future.exception()
        super().__exit__()


class AsyncProxy(FutureProxy):
    """The base class of the proxies that `concoord object --proxytype 3` generates.

    >>> class Visits(concoord.AsyncProxy):  # what the command writes, in short
    ...     _class = "concoord.object.counter.Counter"
    ...
    ...     def getvalue(self):
    ...         return self._call("getvalue")
    >>> Visits(session=db, name="unused").getvalue().result()
    0

    Each method sends its call at once, and returns a `concurrent.futures.Future`. The calls of one
    thread take effect in their order, except that a read-only call may overtake earlier calls. The
    end of a `with` block waits for all futures.
    """

    __slots__ = ()

    def _use(self, client: Client) -> None:
        super()._use(client)
        self._call = self._start

    def _start(self, method: str, /, *args: Any, **kwargs: Any) -> Future[Any]:
        (future,) = hub().start(self._client, [Call(method, args, kwargs)])
        self._remember(future)
        return future


class Pending(Future[Any]):
    """The result of a call of a `BatchProxy`.

    Reading the result sends the collected calls. `concurrent.futures.wait` does not: call `flush`
    first.
    """

    def __init__(self, proxy: BatchProxy) -> None:
        """Create the future of a call of `proxy`."""
        super().__init__()
        self._proxy = proxy

    def result(self, timeout: Duration | None = None) -> Any:
        """Send the collected calls. Return the result of this one."""
        self._proxy.flush()
        return super().result(optional_seconds("timeout", timeout))

    def exception(self, timeout: Duration | None = None) -> BaseException | None:
        """Send the collected calls. Return the exception of this one, or `None`."""
        self._proxy.flush()
        return super().exception(optional_seconds("timeout", timeout))


class BatchProxy(FutureProxy):
    """The base class of the proxies that `concoord object --proxytype 2` generates.

    >>> class Visits(concoord.BatchProxy):  # what the command writes, in short
    ...     _class = "concoord.object.counter.Counter"
    ...
    ...     def getvalue(self):
    ...         return self._call("getvalue")
    >>> visits = Visits(session=db, name="unused")
    >>> future = visits.getvalue()
    >>> visits.flush()
    >>> future.result()
    0

    Each method returns a `concurrent.futures.Future`, and the proxy collects the call. The proxy
    sends the collected calls when you call `flush` or read a result, at the end of a `with` block,
    and when it has 1,000 calls. The calls take effect in their order, except that a read-only call
    may overtake earlier calls.
    """

    __slots__ = ("_collected", "_lock")

    def _use(self, client: Client) -> None:
        super()._use(client)
        self._lock = threading.RLock()
        self._collected: list[tuple[Call, Pending]] = []
        self._call = self._collect

    def _collect(self, method: str, /, *args: Any, **kwargs: Any) -> Pending:
        refuse_in_block("a proxy that returns futures")
        pending = Pending(self)
        # Like any other call, it can't be cancelled.
        pending.set_running_or_notify_cancel()
        self._remember(pending)
        with self._lock:
            self._collected.append((Call(method, args, kwargs), pending))
            is_full = len(self._collected) >= BATCH_CALLS_MAX
        if is_full:
            self.flush()
        return pending

    def flush(self) -> None:
        """Send the collected calls, without waiting for their results."""
        collected: list[tuple[Call, Pending]] = []
        try:
            # Hold the lock until the calls are sent, so that another thread can't send later calls
            # first.
            with self._lock:
                collected, self._collected = self._collected, []
                futures = (
                    hub().start(self._client, [call for call, _ in collected]) if collected else []
                )
        except BaseException as error:
            for _, pending in collected:
                pending.set_exception(error)
            raise
        for future, (_, pending) in zip(futures, collected, strict=True):
            future.add_done_callback(_copy_outcome_to(pending))


def _copy_outcome_to(pending: Pending) -> Any:
    def copy_outcome(future: Future[Any]) -> None:
        error = future.exception()
        if error is None:
            pending.set_result(future.result())
        else:
            pending.set_exception(error)

    return copy_outcome


keep_old_name(__name__)
