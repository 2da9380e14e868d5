"""Reads what a search finds in a cluster, page by page."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, TypeVar

from concoord._base.block import refuse_in_transaction
from concoord._base.index import Index
from concoord._base.interface import FIND
from concoord._client import class_identity
from concoord._client.blocking import finish
from concoord._client.object_names import class_client
from concoord._client.search_pages import Pages

if TYPE_CHECKING:
    from typing import Self

    import typing_extensions

    from concoord._base.search import Row, Search
    from concoord._concoord import Client

    # Before Python 3.13, a type variable has no default. A plain `Rows` must mean `Rows[Row]`.
    R_co = typing_extensions.TypeVar("R_co", covariant=True, default=Row)
else:
    R_co = TypeVar("R_co", covariant=True)


class Rows(Pages, Generic[R_co]):
    """The result of `Session.find`, for `for` or `async for`.

    >>> rows = db.find(Order.by_customer, "bob")
    >>> [row.name for row in rows]
    ['2', '3']

    The loop reads each page of rows when it needs the page. A `Rows` without any row is false. That
    test reads the first page and blocks, so in asyncio write `await anext(rows, None)`.
    """

    __slots__ = ("_client",)

    def __init__(self, client: Client, index: Index | str | type, search: Search) -> None:
        """Take a search that `Search.of` has checked."""
        super().__init__(search)
        cls = index.owner if isinstance(index, Index) else index
        if isinstance(index, str) and not (cls := index.rpartition(".")[0]):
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

    def __next__(self) -> R_co:
        """Return the next row."""
        if not self._page and not finish(self._has_next(is_awaited=False)):
            raise StopIteration
        row: R_co = self._page.popleft()
        return row

    def __aiter__(self) -> Self:
        """Return the iterator itself."""
        return self

    async def __anext__(self) -> R_co:
        """Return the next row, and let other tasks run while a page is read."""
        if not await self._has_next(is_awaited=True):
            raise StopAsyncIteration
        row: R_co = self._page.popleft()
        return row

    async def _read(self, search: Search, is_awaited: bool) -> Any:
        refuse_in_transaction("a search for objects")
        self._client = await class_identity.resolved(self._client, is_awaited=is_awaited)
        if not is_awaited:
            return self._client.call(FIND, **search.arguments())
        from concoord._client.loop_calls import call  # it imports asyncio

        return await call(self._client, FIND, (), search.arguments())
