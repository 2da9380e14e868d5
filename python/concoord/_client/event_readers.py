"""Reads the events of an object. `event_poll.rs` in `concoord-protocol` describes the polls."""

from __future__ import annotations

import collections
import math
import time
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base.block import refuse_in_block
from concoord._base.duration import Duration, optional_seconds
from concoord._client import class_identity
from concoord._concoord import POLL_WAIT_SECONDS, decode_event, without_folder_addresses
from concoord.exception import ClosedError

if TYPE_CHECKING:
    from typing import Self

    from concoord._concoord import Client

EVENTS = "__concoordevents__"

OF_CLASS = {"all": True}
"""The keyword arguments of a poll for all objects of a class."""

POSITION_END = 1 << 53
"""Every position of an event is less than this number."""

Page = tuple[int, list[Any], bool]


class _EventFields(NamedTuple):
    position: int
    """The position is the same on all replicas, and grows with each later event."""
    value: Any
    """What the method has emitted, or the change of a built-in object."""


class Event(_EventFields):
    """One event that an object has published. An event unpacks to its position and its value.

    >>> reader = db.events(Account)
    >>> db.get(Account, "alice").deposit(50)
    50
    >>> position, value = reader.next()
    >>> value
    {'deposited': 50}
    """

    name = ""
    """The name of the object."""


class _Reader:
    """The state that the blocking reader and the asyncio reader share."""

    __slots__ = ("_client", "_cursor", "_is_closed", "_keys", "_page", "_position")

    def __init__(self, client: Client, after: int | None, keys: dict[str, Any]) -> None:
        if after is not None and (not isinstance(after, int) or isinstance(after, bool)):
            message = f"after must be None or the position of an event, not {type(after).__name__}"
            raise TypeError(message)
        if after is not None and not 0 <= after < POSITION_END:
            message = f"{after} is no position of an event"
            raise ValueError(message)
        self._client, self._position, self._keys = client, after, keys
        self._page: collections.deque[tuple[int, bytes]] = collections.deque()
        self._cursor = 0
        self._is_closed = False

    @property
    def position(self) -> int:
        """The position up to which this reader has returned all events.

        Store the position, and pass it as `after` to continue with a new reader. The position also
        advances while the object publishes nothing.
        """
        return self._position or 0

    def _poll(self, end: float) -> tuple[int | None, int]:
        """Return the arguments of a poll that waits until `end` at most."""
        refuse_in_block("a reader of events")
        wait = min(max(end - time.monotonic(), 0), POLL_WAIT_SECONDS)
        return self._position, math.ceil(wait * 1000)

    def _add(self, poll: tuple[int | None, int], page: Page) -> bool:
        """Store the answer to a poll. Return whether the poll has timed out without events."""
        cursor, items, has_more = page
        # Another thread or task may have read the same page meanwhile.
        if self._page or poll[0] != self._position:
            return False
        self._cursor = cursor
        self._page.extend(zip(items[::2], items[1::2], strict=True))
        if not items:
            self._position = cursor
        return not items and not has_more

    def _take(self) -> Event:
        position, encoded = self._page[0]
        name, encoded = (
            decode_event(encoded) if self._keys is OF_CLASS else (self._client.name, encoded)
        )
        try:
            event = Event(position, decode_event(encoded))
            event.name = name
        except Exception:
            # Skip an event that can't be decoded, since it would fail again. After a
            # `KeyboardInterrupt`, which is not caught here, the event stays.
            self._skip()
            raise
        self._skip()
        return event

    def _skip(self) -> None:
        position, _ = self._page.popleft()
        self._position = position if self._page else self._cursor

    def _check_open(self) -> None:
        if self._is_closed:
            message = "the reader of events is closed"
            raise ClosedError(message)

    def __repr__(self) -> str:
        """Return the object and the position."""
        client = self._client
        place = without_folder_addresses(client.bootstrap)
        return f"<{type(self).__name__} of {client.name!r} at {place}: {self.position}>"


def _end_of(timeout: Duration | None) -> float:
    seconds: float | None = optional_seconds("timeout", timeout)
    if seconds is not None and not seconds >= 0:
        message = f"the timeout must be None or at least 0 seconds, not {timeout!r}"
        raise ValueError(message)
    return math.inf if seconds is None else time.monotonic() + seconds


class Events(_Reader):
    """A reader of events, from `concoord.events` or `Session.events`.

    >>> alice = db.get(Account, "alice")
    >>> reader = concoord.events(alice)
    >>> start = reader.position
    >>> alice.deposit(50)
    50
    >>> for event in concoord.events(alice, after=start):
    ...     print(event.value)
    ...     break
    {'deposited': 50}
    >>> reader.close()

    A `for` loop waits for each next event, and ends only when the reader is closed. One thread at a
    time may use a reader.
    """

    __slots__ = ()

    def next(self, timeout: Duration | None = None) -> Event | None:
        """Wait for the next event, and return it.

        >>> reader = concoord.events(db.get(Account, "alice"))
        >>> reader.next(timeout=0) is None
        True

        After an exception, the reader keeps its position, so you can call `next` again.

        Args:
            timeout: The longest wait, as a `Duration`. By default, there is no limit. While no
                replica answers, the timeout of the session applies instead.

        Returns:
            An `Event`, or `None` if the object publishes no event in time. With a timeout of 0,
            `None` means that the reader has returned the events of all finished calls.

        Raises:
            EventsLostError: The cluster has deleted events that the reader has not returned yet.
        """
        end = _end_of(timeout)
        while not self._page and not self._is_closed:
            if self._read(end) and time.monotonic() >= end:
                return None
        self._check_open()
        return self._take()

    def _read(self, end: float) -> bool:
        poll = self._poll(end)
        return self._add(poll, self._client.call(EVENTS, *poll, **self._keys))

    def _start(self) -> Self:
        self._client = class_identity.hosted(self._client)
        self._read(0)
        return self

    def __iter__(self) -> Self:
        """Return the reader itself."""
        return self

    def __next__(self) -> Event:
        """Wait for the next event. The iteration ends when the reader is closed."""
        while not self._page and not self._is_closed:
            self._read(math.inf)
        if self._is_closed:
            raise StopIteration
        return self._take()

    def close(self) -> None:
        """End the reader. A thread that waits in the reader notices that within three seconds."""
        self._is_closed = True

    def __enter__(self) -> Self:
        """Return the reader. The end of the `with` block closes it."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close the reader."""
        self.close()


class AsyncEvents(_Reader):
    """A reader of events for `async for`. A task that is cancelled loses no event.

    >>> async def main():
    ...     with concoord.aio.open("./data", shop) as db:
    ...         reader = await db.events(Account)
    ...         await db.get(Account, "alice").deposit(50)
    ...         event = await reader.next()
    ...         print(event.value, reader.position >= event.position)
    ...         await reader.aclose()
    >>> asyncio.run(main())
    {'deposited': 50} True
    """

    __slots__ = ()

    async def next(self, timeout: Duration | None = None) -> Event | None:
        """Return the next event, or `None` after `timeout` seconds, as `Events.next` does."""
        end = _end_of(timeout)
        while not self._page and not self._is_closed:
            if await self._read(end) and time.monotonic() >= end:
                return None
        self._check_open()
        return self._take()

    async def _read(self, end: float) -> bool:
        from concoord._client.loop_calls import call  # it imports asyncio

        poll = self._poll(end)
        return self._add(poll, await call(self._client, EVENTS, poll, self._keys))

    async def _start(self) -> Self:
        self._client = await class_identity.resolved(self._client, is_awaited=True)
        await self._read(0)
        return self

    def __aiter__(self) -> Self:
        """Return the reader itself."""
        return self

    async def __anext__(self) -> Event:
        """Wait for the next event. The iteration ends when the reader is closed."""
        while not self._page and not self._is_closed:
            await self._read(math.inf)
        if self._is_closed:
            raise StopAsyncIteration
        return self._take()

    async def aclose(self) -> None:
        """End the reader. A task that waits in the reader notices that within three seconds."""
        self._is_closed = True

    async def __aenter__(self) -> Self:
        """Return the reader. The end of the `async with` block closes it."""
        return self

    async def __aexit__(self, *_: object) -> None:
        """Close the reader."""
        await self.aclose()
