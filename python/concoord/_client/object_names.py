"""Lists objects page by page. `search.rs` in `concoord-protocol` describes the calls."""

from __future__ import annotations

import collections
import contextlib
import functools
import sys
from typing import TYPE_CHECKING, Any

from concoord._base.block import refuse_in_transaction
from concoord._base.search import check_limit
from concoord._client import class_identity
from concoord.exception import RefusedError

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Self

    from concoord._concoord import Client

LIST = "__concoordobjects__"


class ObjectNames:
    """The result of `Session.objects`, for `for` or `async for`.

    >>> for name in db.objects(Order, limit=2):
    ...     print(name, db.get(Order, name).cents)
    1 1200
    2 500

    The loop reads each page of names when it needs the page.
    """

    __slots__ = (
        "_after",
        "_class",
        "_client",
        "_is_exact",
        "_is_model",
        "_left",
        "_page",
        "_prefix",
    )

    def __init__(
        self,
        client: Client,
        cls: object,
        prefix: str = "",
        after: str | None = None,
        limit: int | None = None,
    ) -> None:
        """Take the arguments of `Session.objects`."""
        if not isinstance(prefix, str) or not isinstance(after, str | None):
            message = "prefix and after must be str"
            raise TypeError(message)
        check_limit(limit)
        self._class = _dotted_name(cls)
        self._is_model = hasattr(cls, "model_fields")
        self._client = class_client(client, cls)
        self._prefix, self._is_exact = prefix, False
        self._after = after
        self._left = sys.maxsize if limit is None else min(limit, sys.maxsize)
        self._page: collections.deque[str] = collections.deque()

    @classmethod
    def _exact(cls, client: Client, class_name: str, name: str) -> Self:
        """Return only this name, if its object exists."""
        names = cls(client, class_name, name, limit=1)
        names._is_exact = True
        return names

    def __iter__(self) -> Self:
        """Return the iterator itself."""
        return self

    def __next__(self) -> str:
        """Return the next name."""
        while self._left and not self._page:
            with self._reading():
                self._use(class_identity.hosted(self._client))
                self._advance(self._client.call(LIST, *self._arguments()))
        if not self._page:
            raise StopIteration
        return self._page.popleft()

    def __aiter__(self) -> Self:
        """Return the iterator itself."""
        return self

    async def __anext__(self) -> str:
        """Return the next name, and let other tasks run while a page is read."""
        from concoord._client.loop_calls import call  # it imports asyncio

        while self._left and not self._page:
            self._use(await class_identity.resolved(self._client, is_awaited=True))
            arguments = self._arguments()
            with self._reading():
                page = await call(self._client, LIST, arguments, {})
            # Another task may have read the same page meanwhile.
            if arguments == self._arguments():
                self._advance(page)
        if not self._page:
            raise StopAsyncIteration
        return self._page.popleft()

    def _use(self, client: Client) -> None:
        self._client = client
        self._class = client.class_name

    @contextlib.contextmanager
    def _reading(self) -> Iterator[None]:
        """Explain the mistakes that the call for a page may reveal."""
        refuse_in_transaction("a search for objects")
        try:
            yield
        except RefusedError as error:
            # The class is a pydantic model. A model can be hosted, but the user more likely meant
            # the hosted class that stores it.
            if not self._is_model or f"has no class {self._class}" not in str(error):
                raise
            message = (
                f"the cluster has no class {self._class}, which is a model: name the hosted class "
                "whose objects store it"
            )
            raise RefusedError(message) from None

    def _arguments(self) -> tuple[Any, ...]:
        after = None if self._after is None else (self._class, self._after)
        return self._class, after, self._prefix, self._left, self._is_exact

    def _advance(self, page: list[tuple[str, str]]) -> None:
        names = [name for _, name in page]
        if self._is_exact:
            # The replica also returns longer names. The exact one comes first, if it exists.
            names = [name for name in names if name == self._prefix]
        if not names:
            self._left = 0
            return
        self._page.extend(names)
        self._left -= len(names)
        self._after = names[-1]


def class_client(client: Client, cls: object) -> Client:
    """Return a client for operations on a whole class, which the cluster must host."""
    return client.object(_proxy_class(_dotted_name(cls)), "")


def _dotted_name(cls: object) -> str:
    """Return the name under which the cluster knows a class, or the class of a proxy class."""
    name = cls
    if isinstance(cls, type):
        is_proxy = any(base.__module__.startswith("concoord._client.") for base in cls.__mro__)
        name = getattr(cls, "_class", "") if is_proxy else class_identity.defining_name(cls)
    if not isinstance(name, str) or not name:
        message = f"expected a class, a proxy class or a name such as 'bank.Account', not {cls!r}"
        raise TypeError(message)
    return name


@functools.lru_cache
def _proxy_class(class_name: str) -> type:
    """Return a minimal proxy class. It has only the class name, which `Client` reads."""
    return type(class_name.rpartition(".")[2], (), {"_class": class_name})
