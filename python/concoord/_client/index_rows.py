"""Reads what a search finds in an index, page by page."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from concoord._base.block import refuse_in_transaction
from concoord._base.interface import FIND
from concoord._client import class_identity
from concoord._client.blocking import finish
from concoord._client.object_names import class_client
from concoord._client.search_pages import Pages
from concoord.exception import NoSuchMethodError, RefusedError

if TYPE_CHECKING:
    from typing_extensions import Self

    from concoord._base.index import Index
    from concoord._base.search import Row, Search
    from concoord._concoord import Client


class Rows(Pages):
    """The rows of a search, for `for` or `async for`. It reads each page when needed."""

    __slots__ = ("_client",)

    def __init__(self, client: Client, index: Index | str, search: Search) -> None:
        """Take a search that `Search.of` has checked."""
        super().__init__(search)
        cls = index.rpartition(".")[0] if isinstance(index, str) else index.owner
        if not cls:
            raise ValueError(
                f"{index!r} lacks the class: write a name such as 'shop.User.by_email'"
            )
        self._client = class_client(client, cls)

    def __bool__(self) -> bool:
        """Return whether the search finds anything. That may read the first page, and block."""
        return self._has_rows or finish(self._has_next(is_awaited=False))

    def __iter__(self) -> Self:
        """Return the iterator itself."""
        return self

    def __next__(self) -> Row:
        """Return the next row."""
        if not self._page and not finish(self._has_next(is_awaited=False)):
            raise StopIteration
        row: Row = self._page.popleft()
        return row

    def __aiter__(self) -> Self:
        """Return the iterator itself."""
        return self

    async def __anext__(self) -> Row:
        """Return the next row, and let other tasks run while a page is read."""
        if not await self._has_next(is_awaited=True):
            raise StopAsyncIteration
        row: Row = self._page.popleft()
        return row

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
