"""Reads lists page by page if they are too large for one reply.

A list that fits into one reply is consistent. The pages of a larger list are read one after the
other. Items that are added or removed between two pages may be missing. Every other item is
returned exactly once.
"""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any

from concoord._base.batch_block import without_place
from concoord._base.block import open_block
from concoord._client.batch import open_batch
from concoord.exception import ResultTooLargeError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

LISTS: dict[str, dict[str, tuple[str, ...]]] = {
    "Map": {name: (name,) for name in ("keys", "values", "items")},
    "Membership": {"members": ()},
}
"""For each class: its methods that return a list, with the arguments of `page` that select it."""

ITERATED = {"Map": "keys"}
"""The list over which `for` and `async for` iterate. Only one page is in memory at a time."""


def pages(proxy: Any, arguments: tuple[str, ...]) -> Iterator[Any]:
    """Yield all items. Read each page when it is needed."""
    after: int | None = 0
    while after is not None:
        with without_place(open_batch(proxy) or open_block()):
            after, page = proxy._call("page", after, *arguments)  # noqa: SLF001 - private to users, not to this package
        yield from page


async def awaited_pages(proxy: Any, arguments: tuple[str, ...]) -> AsyncIterator[Any]:
    """Yield all items, as `pages` does, for asyncio."""
    after: int | None = 0
    while after is not None:
        with without_place(open_block()):
            after, page = await proxy._call("page", after, *arguments)  # noqa: SLF001 - private to users, not to this package
        for item in page:
            yield item


def with_pages(cls: Any, *, is_awaited: bool = False) -> Any:
    """Make the methods of a proxy class read pages if a list is too large for one reply."""
    paged, read = (_awaited_paged, awaited_pages) if is_awaited else (_paged, pages)
    lists = LISTS.get(cls.__name__, {})
    for name, arguments in lists.items():
        setattr(cls, name, paged(getattr(cls, name), arguments))
    if cls.__name__ in ITERATED:
        arguments = lists[ITERATED[cls.__name__]]
        iterate = "__aiter__" if is_awaited else "__iter__"
        setattr(cls, iterate, lambda self: read(self, arguments))
    return cls


def _paged(whole: Any, arguments: tuple[str, ...]) -> Any:
    @functools.wraps(whole)
    def read(self: Any) -> Any:
        try:
            return whole(self)
        except ResultTooLargeError:
            return list(pages(self, arguments))

    return read


def _awaited_paged(whole: Any, arguments: tuple[str, ...]) -> Any:
    async def read(self: Any) -> Any:
        try:
            return await whole(self)
        except ResultTooLargeError:
            return [item async for item in awaited_pages(self, arguments)]

    # Inside a transaction, add the call at once, since the program need not await it there.
    return functools.wraps(whole)(lambda self: whole(self) if open_block() else read(self))
