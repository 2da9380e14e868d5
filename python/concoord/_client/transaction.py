"""Transactions of a session: calls that are sent as one, and take effect all or not at all."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any

from concoord._base.block import TransactionBlock
from concoord._base.interface import CREATE, REMOVE
from concoord._concoord import Client
from concoord.exception import FailedCall, TooLargeError, TransactionError

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Self

    from concoord._base.block import Placeholder

TRANSACTION = "__concoordtransaction__"

ARGUMENT_BYTES_MAX = 4 << 20
"""The limit that replicas have for the arguments of a call."""


class Transaction(TransactionBlock):
    """The calls in the block of `Session.transaction`, which take effect all or not at all.

    >>> alice = db.get(Account, "alice")
    >>> try:
    ...     with db.transaction() as transaction:
    ...         _ = alice.deposit(10)
    ...         _ = alice.withdraw(30)
    ... except ValueError:
    ...     print("call", transaction.failed, "has failed")
    call 1 has failed
    >>> alice.balance
    0

    After the block, `results` is a list with the result of each call. If a call has raised an
    exception, `failed` is the position of that call, counted from 0.
    """

    def __init__(self, client: Client) -> None:
        """Create a transaction in the session of that client."""
        super().__init__()
        self._client = client.without_object()
        self._bytes = 0
        self._created: set[Client] = set()
        self._removed: list[Client] = []

    def join(self, callee: Any, method: str, args: Any, kwargs: Any) -> Placeholder:
        """Add the call of a client. Its object is created first, if its proxy has arguments."""
        if not isinstance(callee, Client) or not callee.shares_session(self._client):
            self._refuse_other_session()
        needs_object = method not in (CREATE, REMOVE) and callee not in self._created
        creation = callee.creation if needs_object else None
        count = len(self._calls) + (creation is not None)
        try:
            call = callee.inner_call(count, method, args, kwargs)
        except TypeError as error:
            # An argument contains a placeholder.
            if isinstance(error.__cause__, TransactionError):
                raise error.__cause__ from None
            raise
        class_name, name, _, arguments, _ = call
        size = self._bytes + len(arguments) + (len(creation[0]) if creation else 0)
        if size > ARGUMENT_BYTES_MAX:
            message = (
                "the arguments of all calls of a transaction may take at most 4 MiB. If the calls "
                "need not be atomic, use db.batch()"
            )
            raise TooLargeError(message)
        if creation:
            self._add([class_name, name, CREATE, creation[0], None], (class_name, name), CREATE)
        placeholder = self._add(call, (class_name, name), method)
        self._bytes = size
        if method == REMOVE:
            self._created.clear()
            self._removed.append(callee)
        else:
            self._created.add(callee)
        return placeholder

    def _run(self, calls: list[Any]) -> Any:
        with self._sending():
            return self._client.call(TRANSACTION, *calls)

    @contextlib.contextmanager
    def _sending(self) -> Iterator[None]:
        """Make the proxies whose objects this transaction removes create them again when next used.

        That is needed whatever the outcome, since the transaction may have run without a reply.
        """
        # Do it before sending, since other calls may follow at once. Do it again afterwards, since
        # the reply to an earlier creation may arrive in between.
        self._create_again()
        try:
            yield
        finally:
            self._create_again()

    def _create_again(self) -> None:
        for callee in self._removed:
            callee.create_again()

    async def __aenter__(self) -> Self:
        """Collect the calls of this task from now on."""
        return self.__enter__()

    async def __aexit__(self, kind: object = None, *_: object) -> None:
        """Run the calls, and raise the first exception. Drop them if the block raised."""
        # Programs without asyncio must not pay for its import.
        import asyncio

        from concoord._client.loop_calls import call

        calls = tuple(self._end_block(kind))
        if kind is None:
            if self._starting_watches:
                await asyncio.wait(self._starting_watches)
            try:
                with self._sending():
                    ended = await call(self._client, TRANSACTION, calls, {}) if calls else []
            except FailedCall as failure:
                ended = failure
            self._finish(ended)
