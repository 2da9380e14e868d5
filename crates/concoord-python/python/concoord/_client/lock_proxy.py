"""Proxies of locks, semaphores and all other objects that callers acquire and release.

The Rust client records what each thread, greenlet and task holds
(`crates/concoord/src/session/ledger.rs`).
"""

from __future__ import annotations

import contextlib
import weakref
from typing import TYPE_CHECKING, Any, TypeVar, cast

from concoord._argument_types import check_callable
from concoord._block import open_block, refuse_in_block
from concoord._client.ownership import (
    Ownership,
    closed_client,
    earlier_token,
    has_to_release,
    held_token,
)
from concoord._client.proxy import Proxy
from concoord._client.session import LostEvent, Session
from concoord._concoord import NativeMethod
from concoord._duration import Duration
from concoord._old_names import keep_old_name
from concoord.exception import ConcoordError

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._concoord import Client

F = TypeVar("F", bound="Callable[..., Any]")


def native(function: F) -> F:
    """Replace a method by the native one of the same name (`src/native_method.rs`).

    A signal handler may raise an exception between any two bytecodes, and native code has none.
    So the exception comes before or after the call, and never between the cluster's reply and the
    caller's `with` block, which would leave the lock held.
    """
    return cast("F", NativeMethod(function))


class Holder(Proxy):
    """A proxy of an object that callers acquire and release.

    Locks and permits belong to the session. When the session ends, the cluster releases them. The
    caller then gets `LockLost` at its next call and at the end of its `with` block.
    """

    __slots__ = ("_borrowed", "_earlier_token", "_on_lost")

    def __init__(
        self,
        bootstrap: str = "",
        timeout: Duration = 60,
        name: str = "",
        session: Session | None = None,
        on_lost: Callable[[], object] | None = None,
        **arguments: Any,
    ) -> None:
        """Connect to the replicas, as `Proxy` does.

        If the lock is lost, or may be, another thread calls `on_lost`.
        """
        if on_lost is not None:
            check_callable("on_lost", on_lost)
        super().__init__(bootstrap, timeout, name, session, **arguments)
        self._on_lost = on_lost
        if on_lost is not None:
            self._client.on_lost(_lost_callback(weakref.ref(self)))

    def _borrow_session(self, client: Client) -> None:
        super()._borrow_session(client)
        self._earlier_token = earlier_token(client)

    def _return_session(self) -> None:
        if open_block() and held_token(self._client) > self._earlier_token:
            self._ownership = Ownership.BORROWED
            refuse_in_block("close() of a held lock")
        client = self._borrowed = self._client
        del self._client, self._call
        # The cluster also applies a release that gets no reply in time.
        with contextlib.suppress(ConcoordError):
            while held_token(client) > self._earlier_token:
                client.release()

    if not TYPE_CHECKING:  # type checkers would accept any attribute

        def __getattr__(self, name: str) -> Any:
            """Return the client of a closed borrower. It is open for threads that must release."""
            if name not in ("_call", "_client"):
                return object.__getattribute__(self, name)
            client = self._borrowed
            if not has_to_release(client):
                client = closed_client(type(self), client)
            return client if name == "_client" else client.call

    def _client_and_token(self) -> tuple[Client, int]:
        return self._client, self.token

    @property
    def token(self) -> int:
        """The fencing token of this thread's latest acquisition."""
        return self._client.token()

    @property
    def lost(self) -> bool:
        """Whether the lock is lost, or may be: no reply came for the session timeout."""
        return self._client.lost

    @property
    def lost_event(self) -> LostEvent:
        """An event that is set while `lost` is true. The next acquisition clears it."""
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


def _lost_callback(holder: weakref.ref[Holder]) -> Callable[[], None]:
    """Create a callback that calls `on_lost` of a proxy and does not keep the proxy alive."""

    def call() -> None:
        proxy = holder()
        if proxy is not None and proxy._on_lost is not None:  # noqa: SLF001 - of this module
            proxy._on_lost()  # noqa: SLF001 - as above

    return call


keep_old_name(__name__)
