"""What the proxies of locks for threads and for asyncio share."""

from __future__ import annotations

import contextlib
import weakref
from typing import TYPE_CHECKING, Any

from concoord._base.argument_types import check_callable
from concoord._base.block import open_block, refuse_in_block
from concoord._base.duration import Duration
from concoord._client.base_proxy import BaseProxy
from concoord._client.ownership import (
    Ownership,
    closed_client,
    earlier_token,
    has_to_release,
    held_token,
)
from concoord._client.session import Session  # noqa: TC001 - for `typing.get_type_hints`
from concoord.exception import ConcoordError

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._concoord import Client

HOLDER_SLOTS = "_borrowed", "_earlier_token", "_on_lost"


class BaseHolder(BaseProxy):
    """A proxy of an object that callers acquire and release."""

    if not TYPE_CHECKING:  # only one base of a class can have slots, so subclasses declare them
        __slots__ = ()

    def __init__(
        self,
        bootstrap: str = "",
        timeout: Duration = 60,
        name: str = "",
        session: Session | BaseProxy | None = None,
        on_lost: Callable[[], object] | None = None,
        **arguments: Any,
    ) -> None:
        """Take the parameters of `Proxy`, and a further one.

        `on_lost` is a function without parameters. Another thread calls that function when the lock
        is lost, or may be lost.
        """
        if on_lost is not None:
            check_callable("on_lost", on_lost)
        super().__init__(bootstrap, timeout, name, session, **arguments)  # type: ignore[call-arg]
        self._on_lost = on_lost
        if on_lost is not None:
            self._client.on_lost(_lost_callback(weakref.ref(self)))

    def _of_caller(self, client: Client) -> Client:
        """Return a client for the running thread or task. Without one, raise `RuntimeError`."""
        return client

    async def _release_held(self, client: Client) -> None:
        raise NotImplementedError

    def _borrow_session(self, client: Client) -> None:
        super()._borrow_session(client)
        self._earlier_token = 0
        with contextlib.suppress(RuntimeError):
            self._earlier_token = earlier_token(self._of_caller(client))

    async def _return_session(self) -> None:
        own = self._of_caller(self._client)
        if open_block() and held_token(own) > self._earlier_token:
            self._ownership = Ownership.BORROWED
            refuse_in_block("close() of a held lock")
        self._borrowed = self._client
        self._forget_client()
        # The cluster also applies a release that gets no reply in time.
        with contextlib.suppress(ConcoordError):
            while held_token(own) > self._earlier_token:
                await self._release_held(self._borrowed)

    def _forget_client(self) -> None:
        del self._client

    if not TYPE_CHECKING:  # type checkers would accept any attribute

        def __getattr__(self, name: str) -> Any:
            """Return the client after a proxy with a borrowed session was closed.

            A caller that still has to release the lock gets the open client. Others get a closed
            one.
            """
            if name == "_call":
                return self._client.call
            if name != "_client":
                return object.__getattribute__(self, name)
            with contextlib.suppress(RuntimeError):
                if has_to_release(self._of_caller(self._borrowed)):
                    return self._borrowed
            return closed_client(type(self), self._borrowed)

    @property
    def token(self) -> int:
        """The fencing token of the latest acquisition of this thread or task."""
        return self._of_caller(self._client).token()

    @property
    def lost(self) -> bool:
        """Whether the lock is lost, or may be, because no reply came for the session timeout."""
        return self._client.lost


def _lost_callback(holder: weakref.ref[BaseHolder]) -> Callable[[], None]:
    """Create a callback that calls `on_lost` of a proxy and does not keep the proxy alive."""

    def call() -> None:
        proxy = holder()
        if proxy is not None and proxy._on_lost is not None:  # noqa: SLF001 - the class is in this module
            proxy._on_lost()  # noqa: SLF001 - private to users, not to this package

    return call
