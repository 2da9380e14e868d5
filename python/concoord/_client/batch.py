"""The batch of one proxy: calls that a thread collects in a `with` block, and sends together."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Any, Protocol

from concoord._base.block import refuse_in_block, thread_and_task
from concoord._client import session_batch
from concoord.exception import TransactionError

if TYPE_CHECKING:
    from concoord._concoord import Client

_lock = threading.RLock()


class Batched(Protocol):
    """The parts of a proxy that a batch uses."""

    _client: Client
    _call: Any


class Batch(session_batch.Batch):
    """The batch of a session, but with only the calls of one proxy, and with pieces of any size.

    It is not the open block of its thread, so the calls of other proxies run as usual.
    """

    def __init__(self, proxy: Batched) -> None:
        """Create a batch for one proxy."""
        super().__init__(proxy._client)  # noqa: SLF001 - private to users, not to this package
        self._batches = _batching(proxy).batches

    def _begin(self) -> None:
        if self._batches.setdefault(thread_and_task(), self) is not self:
            raise TransactionError("this proxy is in a batch already: leave out the inner batch")

    def _close(self) -> bool:
        owner = self._owner
        self._owner = None
        self._batches.pop(owner, None)
        return owner == thread_and_task()

    def _is_full(self) -> bool:
        return False


class Batching:
    """The `_call` of a proxy that has been used in batches."""

    def __init__(self, client: Client, call: Any) -> None:
        """Forward each call to `call`, unless the caller is collecting a batch."""
        self._client = client
        self._call = call
        self.batches: dict[object, Batch] = {}
        """The open batches, by the thread and the task that have opened them."""

    def __call__(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        """Make the call, or add it to the caller's batch."""
        batch = self.batches.get(thread_and_task())
        if batch is None:
            return self._call(method, *args, **kwargs)
        refuse_in_block("a batch of one proxy")
        return batch.join(self._client, method, args, kwargs)


def refuse_in_batch(proxy: Batched, what: str) -> None:
    """Raise an error while the caller collects the calls of a proxy."""
    if open_batch(proxy) is not None:
        raise TransactionError(f"{what} needs its result at once, and can't be used in a batch")


def catch_up(proxy: Batched) -> None:
    """Run the calls in the batch of a proxy, so that no call outside of it overtakes them."""
    if (batch := open_batch(proxy)) is not None:
        refuse_in_block("a batch of one proxy")
        batch.catch_up()


def open_batch(proxy: Batched) -> Batch | None:
    """Return the batch in which the caller collects the calls of one proxy, or `None`."""
    call = proxy._call  # noqa: SLF001 - private to users, not to this package
    return call.batches.get(thread_and_task()) if isinstance(call, Batching) else None


def _batching(proxy: Batched) -> Batching:
    with _lock:
        if not isinstance(proxy._call, Batching):  # noqa: SLF001 - private to users, not to this package
            proxy._call = Batching(proxy._client, proxy._call)  # noqa: SLF001 - private to users, not to this package
        batching: Batching = proxy._call  # noqa: SLF001 - private to users, not to this package
        return batching
