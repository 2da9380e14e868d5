"""The block of `db.batch()`: sends any number of calls in pieces, and collects their results.

The batch adds each call to its *unsent piece*. When that piece is full, the next call first sends
it. The program goes on while the cluster runs the piece, but only a few pieces may be open at a
time. So the batch needs the same memory for any number of calls, apart from its results.

A read sends the unsent piece, and waits for its own result, which the program may test at once.
Programs find their results by position. So a read that Python or a proxy makes by itself, as for
`len`, `str` or a loop, keeps no place in the results, and neither does a missing attribute.

A session and `LocalObjects` share this flow, so a unit test also sees calls get dropped.
"""

from __future__ import annotations

import abc
import collections
import contextlib
import functools
import itertools
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from concoord._base.block import Block, Placeholder, outside_of_block
from concoord._base.facets import BeyondReachError
from concoord._base.interface import CREATE
from concoord._base.reads import is_attribute, is_implicit
from concoord.exception import (
    CallTimeoutError,
    ClosedError,
    FolderError,
    SessionExpiredError,
    TransactionError,
    UnreachableError,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Self

PIECE_CALLS_MAX = 128
PIECE_BYTES_MAX = 1 << 20
"""A piece is full if it has this many bytes of arguments, or `PIECE_CALLS_MAX` calls."""

OPEN_PIECES_MAX = 3
"""The limit for pieces that are sent and have not ended.

A session has up to 256 calls under way, which are two pieces. The third one follows without a gap.
More pieces would only wait in the client, where the timeouts of their calls already run.
"""

STOPPING_ERRORS = CallTimeoutError, ClosedError, FolderError, SessionExpiredError, UnreachableError
"""After such an error, a batch sends no further piece. Each might wait for the whole timeout."""

Outcome = tuple[bool, Any]
"""Whether a call has raised, and its exception or its result."""


class Replies(Protocol):
    """The replies to the calls of a piece that was sent."""

    def wait(self) -> list[Outcome]:
        """Wait until all calls have ended, and return their outcomes in order."""

    async def arrival(self) -> None:
        """Let other asyncio tasks run until `wait` would return at once."""

    def cancel(self) -> None:
        """Give up the calls that have not ended."""


class _OpenPiece(NamedTuple):
    replies: Replies
    conversions: list[Callable[[Any], Any] | None]


class BatchBlock(Block):
    """Collects the calls of a batch. Subclasses encode and send them."""

    NOUN = "batch"
    NO_RESULT = (
        "this call in a batch has no result yet. It is in `results[{position}]` after the block. "
        "To decide by a result, make the call before the block, decide in a method, or mark a "
        "method that changes nothing with @concoord.readonly"
    )

    results: list[Any]
    """The result or the exception of each call that has ended, in the order of the calls."""

    def __init__(self) -> None:
        """Start without calls."""
        super().__init__()
        self.results = []
        self._count = 0
        self._unsent: list[Callable[[Any], Any] | None] = []
        """For each call of the unsent piece: the function that converts its result, if any."""
        self._unsent_bytes = 0
        self._open: collections.deque[_OpenPiece] = collections.deque()
        self._errors: dict[int, BaseException] = {}
        """The exceptions of the calls that have raised, by their positions in `results`."""
        self._delivered_errors: set[int] = set()
        """The positions of the exceptions that reads have raised in the block."""
        self._stopping_error: BaseException | None = None
        self._is_last_dropped = False
        """Whether the last call has lost its place in `results`."""

    @abc.abstractmethod
    def _add_call(self, callee: Any, method: str, args: Any, kwargs: Any) -> int:
        """Add a call to the unsent piece, and return the bytes of its arguments."""

    @abc.abstractmethod
    def _is_read(self, callee: Any, method: str) -> bool:
        """Return whether the program needs the result of this call at once."""

    @abc.abstractmethod
    def _send_calls(self, *, is_ordered: bool) -> Replies:
        """Send the calls that `_add_call` has got since the last piece.

        Unless `is_ordered` is set, they may overtake other calls, which lets a read avoid the log.
        """

    @abc.abstractmethod
    def _check_session(self) -> None:
        """Raise an error if the session in which the batch has sent calls has ended."""

    def join(self, callee: Any, method: str, args: Any, kwargs: Any) -> Any:
        """Add a call, and return its placeholder. For a read, wait, and return its result."""
        position = self._add(callee, method, args, kwargs)
        if not self._is_read(callee, method):
            return Placeholder(self, position)
        self.catch_up(is_ordered=not self._is_alone(position))
        try:
            return self._deliver(position, method)
        finally:
            if is_implicit(method):
                self.drop_read(position)

    def join_awaited(self, callee: Any, method: str, args: Any, kwargs: Any) -> Any:
        """Add a call, and return its placeholder. For a read, `await` returns the result."""
        position = self._add(callee, method, args, kwargs)
        if not self._is_read(callee, method):
            return Placeholder(self, position)
        return Placeholder(self, position, functools.partial(self._await_read, position, method))

    async def await_room(self) -> None:
        """Let other asyncio tasks run until the next call would not block the event loop."""
        # `asyncio.gather` awaits a placeholder in another task, which must not collect results.
        if self._is_full() and self._is_owner():
            await self._await_open_pieces()

    def keep_last_result(self) -> Placeholder:
        """Return the placeholder of the last call. In a batch, each creation has a result."""
        return Placeholder(self, self._count - 1)

    def convert_last_result(self, joined: Any, convert: Callable[[Any], Any]) -> Any:
        """Pass the result of the call that was just added through a function, now or later."""
        if type(joined) is not Placeholder:
            result = convert(joined)
            if not self._is_last_dropped:
                self.results[-1] = result
            return result
        if self._unsent[-1] is None:
            self._unsent[-1] = convert
        return joined

    def drop_read(self, position: int) -> None:
        """Remove a read from `results`, if it has ended and no call follows it."""
        if position == self._count - 1 == len(self.results) - 1:
            self.results.pop()
            self._errors.pop(position, None)
            self._delivered_errors.discard(position)
            self._count -= 1
            self._is_last_dropped = True

    def catch_up(self, *, is_ordered: bool = True) -> None:
        """Run all calls so far, so that a read or a search in the block sees their changes."""
        self._check_owner()
        self._send_piece(is_ordered=is_ordered)
        self._wait(open_pieces=0)
        self._check_not_stopped()
        self._check_session()

    async def catch_up_awaited(self, *, is_ordered: bool = True) -> None:
        """Do what `catch_up` does, and let other tasks run while it waits."""
        self._check_owner()
        await self._await_open_pieces()
        self._send_piece(is_ordered=is_ordered)
        await self._wait_awaited(open_pieces=0)
        self._check_not_stopped()
        self._check_session()

    def __exit__(self, kind: type[BaseException] | None = None, *_: object) -> None:
        """Wait for the calls, and raise the first exception among their results.

        If the block has raised, drop the calls that were not sent.
        """
        try:
            if self._end_block(kind):
                if kind is None:
                    self._send_piece()
                self._wait(open_pieces=0)
        finally:
            self._cancel()
        if kind is None:
            self._raise_error()

    async def __aenter__(self) -> Self:
        """Collect the calls of this task from now on."""
        return self.__enter__()

    async def __aexit__(self, kind: type[BaseException] | None = None, *_: object) -> None:
        """Do what the end of a `with` block does, and let other tasks run meanwhile."""
        try:
            if self._end_block(kind):
                if kind is None:
                    await self._await_open_pieces()
                    self._send_piece()
                await self._wait_awaited(open_pieces=0)
        finally:
            self._cancel()
        if kind is None:
            self._raise_error()

    def _add(self, callee: Any, method: str, args: Any, kwargs: Any) -> int:
        """Add a call, and return its position. If the unsent piece is full, first send that."""
        self._check_owner()
        # A full piece waits for the next call, because `convert_last_result` may still follow.
        if self._is_full():
            self._send_piece()
        self._check_not_stopped()
        self._unsent_bytes += self._add_call(callee, method, args, kwargs)
        self._unsent.append(_was_created if method == CREATE else None)
        self._count += 1
        self._is_last_dropped = False
        return self._count - 1

    def _is_alone(self, position: int) -> bool:
        """Return whether all calls before this one have ended, and none follows it."""
        return len(self.results) == position == self._count - 1

    async def _await_read(self, position: int, method: str) -> Any:
        if position >= len(self.results):
            await self.catch_up_awaited(is_ordered=not self._is_alone(position))
        return self._deliver(position, method)

    def _deliver(self, position: int, method: str) -> Any:
        """Return the result of a read that has ended, or raise its exception."""
        error = self._errors.get(position)
        if error is None:
            return self.results[position]
        self._delivered_errors.add(position)
        is_missing = isinstance(error, AttributeError) and is_attribute(method)
        # After a `BeyondReachError`, the proxy repeats the read with a greater reach.
        if is_missing or isinstance(error, BeyondReachError):
            self.drop_read(position)
        raise error

    def _end_block(self, kind: type[BaseException] | None) -> bool:
        """Stop collecting calls. Return whether to wait for those that were sent."""
        is_own_context = self._close()
        if not is_own_context and kind is None:
            raise TransactionError(
                "a batch must end in the thread, task and process that began it. Its last calls "
                "were not sent, and calls that were made elsewhere have run alone"
            )
        # Only Ctrl-C and the cancellation of a task must not wait.
        return is_own_context and (kind is None or issubclass(kind, (Exception, SystemExit)))

    def _is_full(self) -> bool:
        return len(self._unsent) >= PIECE_CALLS_MAX or self._unsent_bytes >= PIECE_BYTES_MAX

    def _send_piece(self, *, is_ordered: bool = True) -> None:
        """Send the unsent piece as soon as there is room for it, unless the batch has stopped."""
        self._wait(open_pieces=OPEN_PIECES_MAX - 1)
        if not self._unsent or self._stopping_error is not None:
            return
        conversions = self._unsent
        self._unsent = []
        self._unsent_bytes = 0
        try:
            with outside_of_block():
                replies = self._send_calls(is_ordered=is_ordered)
                self._open.append(_OpenPiece(replies, conversions))
        except BaseException as error:
            # The piece is lost. Even if the program catches the error, no later call may run.
            self._stopping_error = error
            raise

    def _wait(self, open_pieces: int) -> None:
        """Collect the results of the oldest pieces, until at most this many are open."""
        while len(self._open) > open_pieces:
            piece = self._open[0]
            # The call of a signal handler or a finalizer must not join the batch at this moment.
            with outside_of_block():
                outcomes = piece.replies.wait()
                positions = itertools.count(len(self.results))
                results = list(map(self._result, positions, outcomes, piece.conversions))
            self._open.popleft()
            self.results += results

    async def _wait_awaited(self, open_pieces: int) -> None:
        while len(self._open) > open_pieces:
            await self._open[0].replies.arrival()
            self._wait(open_pieces=len(self._open) - 1)

    async def _await_open_pieces(self) -> None:
        """Let other asyncio tasks run until `_send_piece` would not block the event loop."""
        if self._starting_watches:
            import asyncio  # programs without asyncio must not pay for its import

            await asyncio.wait(self._starting_watches)
            self._starting_watches.clear()
        await self._wait_awaited(open_pieces=OPEN_PIECES_MAX - 1)

    def _result(self, position: int, outcome: Outcome, convert: Callable[[Any], Any] | None) -> Any:
        """Return what `results` gets for a call, and remember an error for the end of the block."""
        is_raised, value = outcome
        if not is_raised:
            return value if convert is None else convert(value)
        self._errors[position] = value
        if self._stopping_error is None and isinstance(value, STOPPING_ERRORS):
            self._stopping_error = value
        return value

    def _check_not_stopped(self) -> None:
        if self._stopping_error is not None:
            raise self._stopping_error

    def _raise_error(self) -> None:
        # A program that catches only the errors of its methods must not miss that calls are lost.
        self._check_not_stopped()
        self._check_session()
        for position, error in self._errors.items():
            if position not in self._delivered_errors:
                raise error

    def _cancel(self) -> None:
        """Drop the unsent piece, and give up the open ones."""
        self._unsent = []
        # Begin with the newest piece, so that none is sent after an earlier one was dropped.
        while self._open:
            self._open.pop().replies.cancel()


@contextlib.contextmanager
def without_place(block: Block | None) -> Iterator[None]:
    """If a block is a batch, let the one read in this `with` statement keep no place in it."""
    if not isinstance(block, BatchBlock):
        yield
        return
    position = block._count  # noqa: SLF001 - the class is in this module
    try:
        yield
    finally:
        block.drop_read(position)


def _was_created(result: Any) -> bool:
    return result is not False
