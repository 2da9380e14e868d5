"""Reads the results of a search page by page, for sessions and for `LocalObjects`."""

from __future__ import annotations

import abc
import collections
from typing import Any

from concoord._base.search import PAGE_ROWS_MAX, Search, ValueCount
from concoord.exception import ResultTooLargeError

CALLED_ROWS = 100
"""The size of a page with `call=` and without a limit. Other calls wait while it is read."""


class Pages(abc.ABC):
    """A search, and how far it has come.

    The methods are coroutines, so that threads and asyncio can share them. They suspend only if
    `is_awaited` is set.
    """

    __slots__ = ("_has_rows", "_page", "_search", "_seen", "_size")

    def __init__(self, search: Search) -> None:
        """Take a search that `Search.of` has checked."""
        self._search = search
        self._size = CALLED_ROWS if search.call and search.limit is None else PAGE_ROWS_MAX
        self._page: collections.deque[Any] = collections.deque()
        self._has_rows = False
        self._seen: set[object] = set()
        """The rows of earlier pages: each is a name, or a name with an item of `each`."""

    @abc.abstractmethod
    async def _read(self, search: Search, is_awaited: bool) -> Any:
        """Send one request, and return the reply of `search_results.reply_to_client`."""

    async def _has_next(self, *, is_awaited: bool) -> bool:
        """Return whether `_page` has a result. Read the next page if `_page` is empty."""
        while not self._page and (search := self._search).limit != 0:
            size = min(search.limit or self._size, self._size)
            try:
                page, cursor, *items = await self._read(search._replace(limit=size), is_awaited)
            except ResultTooLargeError:
                if size == 1:
                    raise
                self._size = size // 2
                continue
            if search.with_counts:
                page = [await self._pair(search, ValueCount(*it), is_awaited) for it in page]
            # Another task may have read the same page meanwhile.
            if search is self._search:
                if (cursor or self._seen) and search.index_name and not search.is_distinct:
                    page = self._unseen(page, *items)
                self._page.extend(page if search.is_distinct else search.rows(page))
                self._has_rows |= bool(page)
                left = search.limit and search.limit - len(page)
                self._search = search._replace(after=cursor, offset=0, limit=left if cursor else 0)
        return bool(self._page)

    def _unseen(self, page: list[Any], items: list[str] | None = None) -> list[Any]:
        """Drop the rows of earlier pages. A row comes again if its key has moved ahead."""
        names = [row[0] for row in page]
        identities: list[Any] = names if items is None else list(zip(names, items, strict=True))
        if not self._seen.isdisjoint(identities):
            page = [row for row, it in zip(page, identities, strict=True) if it not in self._seen]
        self._seen.update(identities)
        return page

    async def _all(self, *, is_awaited: bool) -> list[Any]:
        """Return the remaining rows or distinct values."""
        found: list[Any] = []
        while await self._has_next(is_awaited=is_awaited):
            found += self._page
            self._page.clear()
        return found

    async def _count(self, *, is_awaited: bool) -> int:
        """Return the result of a search that counts."""
        return await self._add_up(self._search, is_awaited)

    async def _pair(self, search: Search, counted: ValueCount, is_awaited: bool) -> tuple[Any, int]:
        """Return a distinct value with the number of all its rows."""
        if counted.rest is None:
            return counted.value, counted.rows
        rest = search._replace(is_distinct=False, counts=True, after=counted.rest, limit=None)
        return counted.value, counted.rows + await self._add_up(rest, is_awaited)

    async def _add_up(self, search: Search, is_awaited: bool) -> int:
        """Repeat a request that counts, until all rows are counted."""
        total = 0
        while True:
            number, cursor = await self._read(search, is_awaited)
            total += int(number)
            if cursor is None:
                return total
            search = search._replace(after=cursor)
