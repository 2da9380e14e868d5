"""Reads the history page by page. `history_query.rs` in `concoord-protocol` describes the calls."""

from __future__ import annotations

import collections
import contextlib
import math
import re
import sys
import time
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Literal

from concoord._base.block import refuse_in_block
from concoord._base.duration import Duration, to_seconds
from concoord._client import class_identity
from concoord._concoord import OtherReplicas, history_page, without_folder_addresses
from concoord.exception import HistoryLostError, NoHistoryError

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Self

    from concoord._concoord import Client

READ = "__concoordhistory__"

START = "0.0"
"""The position before all records."""

FOLLOW_SECONDS = 0.2
"""The pause between two queries that follow the history."""

AGE_SECONDS_MAX = 1e9
EPOCH = datetime.fromtimestamp(0, UTC)


@dataclass(frozen=True, slots=True)
class HistoryCaller:
    """The client that has made the call of a `HistoryRecord`.

    >>> db.get(Account, "alice").deposit(50)
    50
    >>> [record] = db.history(Account, "alice", limit=1)
    >>> record.caller.session == db.number
    True

    The replicas check the token. The client itself reports its host and its program.
    """

    token: str | None
    """The name in the client's token, or `None` for a client with the cluster key."""
    host: str
    """The name of the client's host."""
    program: str
    """The name of the client's program."""
    session: int
    """The number of the client's session."""
    sequence: int
    """The number of the call in the session. The two records of a call that waited share it."""


@dataclass(frozen=True, slots=True)
class HistoryRecord:
    """One record of the history: a call, a timer, or another change of an object.

    >>> db.get(Account, "alice").deposit(amount=50)
    50
    >>> [record] = db.history(Account, "alice", limit=1)
    >>> record.kind, record.class_name, record.name, record.kwargs
    ('call', 'shop.Account', 'alice', {'amount': 50})

    A record has arguments and a result only if its method or class has `concoord.recorded`. The
    records of ConCoord's classes and of Rust classes have no values, except the results of locks,
    semaphores and elections. A run of `__concoord_lost__` has a record only if it raises, returns a
    value, or changes another object.
    """

    position: str
    """The record's place in the history, for `after`. The place is the same on all replicas."""
    time: datetime
    """When the change happened."""
    caller: HistoryCaller | None
    """The `HistoryCaller`, or `None` if the record has no client."""
    kind: str
    """What has happened. `"call"` is the call of a client, and `"inner_call"` is a call through
    `concoord.get`. The calls after a `"transaction"` have run together. `"timer"` and `"hook"` are
    calls that the replicas have made by themselves. `"wait_end"` and `"timeout"` end a call that
    waited. At `"lease_end"` and `"session_end"`, the object has released what a client held. An
    `"omission"` counts what a call has done beyond 10,000 inner calls and removals. The other kinds
    are `"creation"`, `"removal"` and `"upgrade"`."""
    class_name: str
    """The dotted name of the object's class."""
    name: str
    """The name of the object."""
    method: str
    """The name of the method."""
    args: tuple[Any, ...]
    """The positional arguments of the call."""
    kwargs: dict[str, Any]
    """The keyword arguments of the call."""
    status: Literal["returned", "raised", "refused", "waiting", "done", "closed", "expired"]
    """`"returned"`, `"raised"`, `"refused"`, `"waiting"`, `"done"`, `"closed"` or `"expired"`."""
    value: Any
    """The result, the exception, or the reason for a refusal."""
    parent: str | None
    """The position of the record that encloses or has caused this one."""
    undone: bool
    """Whether an enclosing transaction or atomic method has failed, and has undone the change."""
    cut: bool
    """Whether values are shortened, to about 512 bytes each. `"…"` stands for what is missing."""
    unrecorded: bool
    """Whether values are left out. Only `concoord.recorded` adds them."""


class History:
    """The result of `Session.history` or `concoord.history`, for `for` or `async for`.

    >>> alice = db.get(Account, "alice")
    >>> alice.deposit(50), alice.withdraw(20)
    (50, 30)
    >>> [record.method for record in concoord.history(alice, limit=2)]
    ['withdraw', 'deposit']

    The loop reads each page of records when it needs the page. A loop can continue after an
    exception, and then neither repeats nor skips a record.
    """

    complete_since: datetime | None
    """From this time on, the replica has all records. It is `None` until a page was read."""

    complete_until: datetime | None
    """Records from this time on are not there yet, since a slow method holds them back. It is
    `None` if none are missing."""

    def __init__(
        self,
        client: Client,
        selection: tuple[str | None, str | None, str | None],
        *,
        since: datetime | Duration | None,
        until: datetime | Duration | None,
        after: str | None,
        limit: int | None,
        follow: bool,
    ) -> None:
        """Select by class, name and token. `Session.history` explains the options."""
        if not all(isinstance(text, str | None) for text in selection):
            message = "name and token must be str"
            raise TypeError(message)
        if after is not None and not (isinstance(after, str) and re.fullmatch(r"\d+\.\d+", after)):
            message = f"after must be the position of a record, such as '1200.3', not {after!r}"
            raise ValueError(message)
        if limit is not None and (not isinstance(limit, int) or limit < 0):
            message = f"limit must be None or a whole number from 0 on, not {limit!r}"
            raise ValueError(message)
        if follow and until is not None:
            message = "follow excludes until"
            raise ValueError(message)
        self.complete_since = self.complete_until = None
        self._client = client.without_object()
        self._others = OtherReplicas(client)
        self._selection = (*selection, _milliseconds("since", since), _milliseconds("until", until))
        self._before: str | None = None
        self._after = START if after is None and follow else after
        self._left = sys.maxsize if limit is None else min(limit, sys.maxsize)
        self._follows, self._pause = follow, 0.0
        self._page: collections.deque[HistoryRecord] = collections.deque()

    def __iter__(self) -> Self:
        """Return the iterator itself."""
        return self

    def __next__(self) -> HistoryRecord:
        """Return the next record."""
        while self._left and not self._page:
            time.sleep(self._pause)
            self._select(class_identity.hosted(self._of_class()))
            arguments = self._arguments()
            with _reading() as reading:
                reading.page = self._client.call(READ, *arguments)
            if self._others.may_help(arguments, reading.page):
                reading.page = self._others.improve(arguments, reading.page)
            self._advance(reading)
        if not self._page:
            raise StopIteration
        return self._page.popleft()

    def __aiter__(self) -> Self:
        """Return the iterator itself."""
        return self

    async def __anext__(self) -> HistoryRecord:
        """Return the next record, and let other tasks run while a page is read."""
        import asyncio  # other programs start faster without it

        from concoord._client.loop_calls import call

        while self._left and not self._page:
            self._select(await class_identity.resolved(self._of_class(), is_awaited=True))
            arguments = self._arguments()
            await asyncio.sleep(self._pause)
            with _reading() as reading:
                reading.page = await call(self._client, READ, arguments, {})
            if self._others.may_help(arguments, reading.page):
                reading.page = await asyncio.to_thread(
                    self._others.improve, arguments, reading.page
                )
            # Another task may have read the same page meanwhile.
            if arguments == self._arguments():
                self._advance(reading)
        if not self._page:
            raise StopAsyncIteration
        return self._page.popleft()

    def _of_class(self) -> Client:
        return self._client.with_class_name(self._selection[0] or "")

    def _select(self, of_class: Client) -> None:
        """Select the class by the name that the cluster has."""
        if of_class.class_name:
            self._selection = (of_class.class_name, *self._selection[1:])

    def _arguments(self) -> tuple[Any, ...]:
        return *self._selection, self._before, self._after, self._left

    def _advance(self, reading: _Reading) -> None:
        if reading.page is None:
            raise NoHistoryError(reading.reason)
        records, following, latest, is_lost, since_ms, until_ms, replica = history_page(
            reading.page
        )
        self.complete_since = _time(since_ms)
        if self._before is None:
            self.complete_until = None if until_ms is None else _time(until_ms)
        for position, time_ms, caller, *rest in records:
            who = caller and HistoryCaller(*caller)
            self._page.append(HistoryRecord(position, _time(time_ms), who, *rest))
        self._left -= len(records)
        after = self._after
        if after is None:
            self._before, is_at_end = following, following is None
        else:
            self._after, is_at_end = following, following == latest
        self._pause = FOLLOW_SECONDS if is_at_end else 0.0
        if is_at_end and not self._follows:
            self._left = 0
        if is_lost:
            message = (
                f"{without_folder_addresses(replica)} lacks records after position {after}: its "
                f"history is complete since {self.complete_since:%Y-%m-%d %H:%M:%S} UTC. A restore "
                "leaves such a gap, and so does the deletion of old records"
            )
            raise HistoryLostError(message)


@dataclass
class _Reading:
    """A page, or why the leader keeps no history."""

    page: bytes | None = None
    reason: str = ""


@contextlib.contextmanager
def _reading() -> Iterator[_Reading]:
    refuse_in_block("reading the history")
    reading = _Reading()
    try:
        yield reading
    except NoHistoryError as error:
        reading.reason = str(error)


def _time(milliseconds: int) -> datetime:
    return EPOCH + timedelta(milliseconds=milliseconds)


def _milliseconds(name: str, when: object) -> int | None:
    """Convert a time, or an age."""
    if when is None:
        return None
    if isinstance(when, datetime):
        return max(0, (when.astimezone() - EPOCH) // timedelta(milliseconds=1))
    try:
        age = to_seconds(name, when)
    except (TypeError, ValueError) as error:
        message = f"{name} must be a datetime, or an age such as '1h30m', not {when!r:.60}"
        raise type(error)(message) from None
    # Catch a timestamp such as `time.time()`. As an age it would mean decades, and silently select
    # the wrong records.
    if not isinstance(when, timedelta) and not abs(age) < AGE_SECONDS_MAX:
        message = f"{name}={when!r} is too large for an age: give a point in time as a datetime"
        raise ValueError(message)
    return max(0, math.floor((time.time() - age) * 1000))
