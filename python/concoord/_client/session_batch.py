"""The batch of a session: any number of calls, of any of its objects.

Each call is an ordinary call of the session, with its own sequence number. So it runs exactly once,
also if the leader fails, and the leader lets the calls of other clients run in between.

A batch belongs to the session that sends its first call. If that session ends, the Rust client
fails the remaining calls, instead of sending them in its next session.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from concoord._base.batch_block import BatchBlock
from concoord._base.block import outside_of_block
from concoord._base.interface import FIND
from concoord._base.reads import is_read
from concoord._client.green import wait_readable
from concoord._client.object_names import LIST
from concoord._concoord import Client, UnsentCalls
from concoord.exception import TooLargeError, TransactionError

if TYPE_CHECKING:
    from typing import Self

    from concoord._base.batch_block import Outcome
    from concoord._concoord import SentCalls

SEARCHES = FIND, LIST
"""These operations don't join a batch. They run at once, so that a loop can search and change."""


class Batch(BatchBlock):
    """The calls in the block of `Session.batch`, which are sent without waiting for each reply.

    >>> alice = db.get(Account, "alice")
    >>> try:
    ...     with db.batch() as batch:
    ...         _ = alice.withdraw(30)
    ...         _ = alice.deposit(10)
    ... except ValueError:
    ...     print(batch.results)
    [ValueError('not enough money'), 10]

    After the block, `results` is a list with the result or the exception of each call, in the order
    of the calls. If calls have raised exceptions, the end of the block raises the first exception
    that no read has raised in the block.
    """

    def __init__(self, client: Client) -> None:
        """Create a batch in the session of that client."""
        super().__init__()
        self._client = client
        self._calls = UnsentCalls(client, None)
        self._too_large: dict[int, TooLargeError] = {}
        """The errors of the calls that can't be sent, by their positions in the unsent piece."""

    async def __aenter__(self) -> Self:
        """Collect the calls of this task from now on."""
        from concoord._client.loop_calls import task_caller  # it imports asyncio

        self.__enter__()
        self._calls = UnsentCalls(self._client, task_caller())
        return self

    def join(self, callee: Any, method: str, args: Any, kwargs: Any) -> Any:
        """Add a call, or return the result of a search."""
        if method not in SEARCHES:
            return super().join(callee, method, args, kwargs)
        self.catch_up()
        with outside_of_block():
            return callee.call(method, *args, **(kwargs or {}))

    def join_awaited(self, callee: Any, method: str, args: Any, kwargs: Any) -> Any:
        """Add a call, or return the coroutine of a search."""
        if method not in SEARCHES:
            return super().join_awaited(callee, method, args, kwargs)
        return self._search(callee, method, args, kwargs)

    async def _search(self, callee: Any, method: str, args: Any, kwargs: Any) -> Any:
        from concoord._client.loop_calls import call  # it imports asyncio

        await self.catch_up_awaited()
        with outside_of_block():
            return await call(callee, method, args, kwargs)

    def _add_call(self, callee: Any, method: str, args: Any, kwargs: Any) -> int:
        if not isinstance(callee, Client) or not callee.shares_session(self._client):
            self._refuse_other_session()
        try:
            return self._calls.add(callee, method, args, kwargs)
        except TooLargeError as error:
            # The traceback would keep the arguments in memory.
            self._too_large[len(self._unsent)] = error.with_traceback(None)
            return 0
        except TypeError as error:
            # An argument contains a placeholder.
            if isinstance(error.__cause__, TransactionError):
                raise error.__cause__ from None
            raise

    def _is_read(self, callee: Any, method: str) -> bool:
        # A proxy that lacks the hosted class lists the read-only methods itself.
        is_listed = method in getattr(callee.proxy, "_reads", ())
        return is_listed or is_read(method, getattr(callee.proxy, "_concoord_class", None))

    def _send_calls(self, *, is_ordered: bool) -> _Replies:
        too_large = self._too_large
        self._too_large = {}
        return _Replies(self._calls.send(is_ordered=is_ordered), too_large)

    def _check_session(self) -> None:
        self._calls.check_session()


class _Replies:
    """The replies of a cluster to the calls of one piece."""

    def __init__(self, sent: SentCalls, too_large: dict[int, TooLargeError]) -> None:
        self._sent = sent
        self._too_large = too_large
        self._outcomes: list[Outcome] | None = None

    def wait(self) -> list[Outcome]:
        while (outcomes := self._poll()) is None:
            wait_readable(self._sent)
        return outcomes

    async def arrival(self) -> None:
        import asyncio  # programs without asyncio must not pay for its import

        loop = asyncio.get_running_loop()
        is_readable = asyncio.Event()
        loop.add_reader(self._sent.fileno(), is_readable.set)
        try:
            # Let other tasks run at least once, even if the cluster is quicker than the program.
            await asyncio.sleep(0)
            while self._poll() is None:
                is_readable.clear()
                await is_readable.wait()
        finally:
            loop.remove_reader(self._sent.fileno())

    def cancel(self) -> None:
        self._sent.__exit__(BaseException, None, None)

    def _poll(self) -> list[Outcome] | None:
        if self._outcomes is None:
            self._outcomes = self._sent.results()
            if self._outcomes is not None:
                # The results are delivered. Otherwise dropping `SentCalls` would undo each call
                # that has taken an item from a queue.
                self._sent.__exit__(None, None, None)
                for position, error in self._too_large.items():
                    self._outcomes.insert(position, (True, error))
        return self._outcomes
