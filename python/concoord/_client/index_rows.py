"""Reads what a search finds in an index, page by page."""

from __future__ import annotations

import collections
from typing import TYPE_CHECKING, Any

from concoord._base.block import refuse_in_transaction
from concoord._base.interface import FIND
from concoord._base.search import PAGE_ROWS_MAX, Row, Search
from concoord._client import class_identity
from concoord._client.blocking import finish
from concoord._client.object_names import class_client
from concoord.exception import NoSuchMethodError, RefusedError, ResultTooLargeError

if TYPE_CHECKING:
    from typing_extensions import Self

    from concoord._base.index import Index
    from concoord._concoord import Client

CALLED_ROWS = 100
"""The size of a page with `call=` and without a limit. Other calls wait while it is read."""


class Rows:
    """The rows of a search, for `for` or `async for`. It reads each page when needed."""

    __slots__ = ("_client", "_has_rows", "_page", "_search", "_size")

    def __init__(self, client: Client, index: Index | str, search: Search) -> None:
        """Take a search that `Search.of` has checked."""
        self._search = search
        cls = index.rpartition(".")[0] if isinstance(index, str) else index.owner
        if not cls:
            raise ValueError(
                f"{index!r} lacks the class: write a name such as 'shop.User.by_email'"
            )
        self._client = class_client(client, cls)
        self._size = CALLED_ROWS if search.call and search.limit is None else PAGE_ROWS_MAX
        self._page: collections.deque[Any] = collections.deque()
        self._has_rows = False

    def __bool__(self) -> bool:
        """Return whether the search finds anything. That may read the first page, and block."""
        return self._has_rows or finish(self._has_next(is_awaited=False))

    def __iter__(self) -> Self:
        """Return the iterator itself."""
        return self

    def __next__(self) -> Row:
        """Return the next row."""
        if not finish(self._has_next(is_awaited=False)):
            raise StopIteration
        return Row._make(self._page.popleft())

    def __aiter__(self) -> Self:
        """Return the iterator itself."""
        return self

    async def __anext__(self) -> Row:
        """Return the next row, and let other tasks run while a page is read."""
        if not await self._has_next(is_awaited=True):
            raise StopAsyncIteration
        return Row._make(self._page.popleft())

    async def _has_next(self, *, is_awaited: bool) -> bool:
        while not self._page and (search := self._search).limit != 0:
            size = min(search.limit or self._size, self._size)
            try:
                rows, cursor = await self._read(search._replace(limit=size), is_awaited)
            except ResultTooLargeError:
                if size == 1:
                    raise
                self._size = size // 2
                continue
            # Another task may have read the same page meanwhile.
            if search is self._search:
                self._page.extend(rows)
                self._has_rows |= bool(rows)
                left = search.limit and search.limit - len(rows)
                self._search = search._replace(after=cursor, offset=0, limit=left if cursor else 0)
        return bool(self._page)

    async def _count(self, *, is_awaited: bool) -> int:
        total, cursor = 0, None
        while True:
            search = self._search._replace(counts=True, after=cursor)
            number, cursor = await self._read(search, is_awaited)
            total += int(number)
            if cursor is None:
                return total

    async def _distinct(self, *, is_awaited: bool) -> list[Any]:
        self._search = self._search._replace(is_distinct=True)
        values: list[Any] = []
        while await self._has_next(is_awaited=is_awaited):
            values += self._page
            self._page.clear()
        return values

    async def _read(self, search: Search, is_awaited: bool) -> Any:
        refuse_in_transaction("a search for objects")
        self._client = await class_identity.resolved(self._client, is_awaited=is_awaited)
        try:
            if not is_awaited:
                return self._client.call(FIND, **search.arguments())
            from concoord._client.loop_calls import call  # it imports asyncio

            return await call(self._client, FIND, (), search.arguments())
        except NoSuchMethodError:
            raise RefusedError("indexes need cluster version 3: see `concoord status`") from None
