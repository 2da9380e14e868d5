"""Proxies of locks, semaphores and all other objects that callers acquire and release.

The Rust client records what each thread, greenlet and task holds
(`crates/concoord/src/session/ledger.rs`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar, cast

from concoord._base.old_names import keep_old_name
from concoord._client.base_holder import HOLDER_SLOTS, BaseHolder
from concoord._client.proxy import Proxy
from concoord._client.session import LostEvent
from concoord._concoord import NativeMethod

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._concoord import Client

F = TypeVar("F", bound="Callable[..., Any]")


def native(function: F) -> F:
    """Replace a method by the native one of the same name (`native_method.rs`).

    A signal handler may raise an exception between any two bytecodes, and native code has none.
    So the exception comes before or after the call, and never between the cluster's reply and the
    caller's `with` block, which would leave the lock held.
    """
    return cast("F", NativeMethod(function))


class Holder(BaseHolder, Proxy):
    """The proxy of a lock, a semaphore, or another object that callers acquire and release.

    >>> from concoord.proxy import Lock
    >>> lock = db.get(Lock, "deploy", on_lost=lambda: print("stop the deployment"))
    >>> with lock as token:
    ...     token == lock.token, lock.lost, lock.lost_event.is_set()
    (True, False, False)

    Locks and permits belong to the session. When the session ends, the cluster releases them. The
    caller then gets `LockLost` at its next call of the proxy, and at the end of its `with` block.

    The holder of a lock is one thread, green thread or asyncio task, not the whole program. A
    forked child does not hold the locks of its parent. If `acquire` is interrupted or cancelled,
    you don't hold the lock, even if the cluster granted it at that moment.
    """

    __slots__ = HOLDER_SLOTS

    async def _release_held(self, client: Client) -> None:
        client.release()

    def _forget_client(self) -> None:
        del self._client, self._call

    def _client_and_token(self) -> tuple[Client, int]:
        return self._client, self.token

    @property
    def lost_event(self) -> LostEvent:
        """An event that is set while `lost` is true. The next acquisition clears the event."""
        client = self._client
        return LostEvent(lambda: client.lost)

    @native
    def __enter__(self) -> int:  # type: ignore[override]
        """Acquire. Return the fencing token."""
        raise NotImplementedError  # never runs: `native` replaces this body

    @native
    def __exit__(self, *_: object) -> None:
        """Release. Raise `LockLost` if the lock was lost during the block."""
        raise NotImplementedError  # never runs: see `__enter__`


keep_old_name(__name__)
