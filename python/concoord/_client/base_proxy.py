"""What the proxies for threads and for asyncio share.

Whatever makes several calls, or looks at a result, is written once, as a coroutine. For a thread it
never suspends, so `finish` runs it without an event loop.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar, NoReturn, SupportsIndex

from concoord._base.argument_types import check_type
from concoord._base.duration import Duration
from concoord._base.interface import CREATE, INIT, is_declared_explicit, signature_of
from concoord._client import class_identity
from concoord._client.item_methods import with_frozen_result
from concoord._client.ownership import Ownership, closed_client
from concoord._client.session import Session, connection_arguments, lending_client
from concoord._client.subscriptable import Subscriptable
from concoord._concoord import without_folder_addresses
from concoord._values.forwarding import refuse_copy
from concoord.exception import NoSuchMethodError

if TYPE_CHECKING:
    from typing import Self

    from concoord._concoord import Client

DESCRIBE = "__concoorddescribe__"


class BaseProxy(Subscriptable):
    """Has the client of a proxy, and knows whether it owns the session."""

    __slots__ = ("__weakref__", "_client", "_ownership")

    _class: ClassVar[str] = ""
    _concoord_class: ClassVar[type | None] = None
    """The hosted class, if this program has it."""

    def __init_subclass__(cls, **arguments: Any) -> None:
        """Make `[]` return a read-only copy, since the object would never see a change of it."""
        super().__init_subclass__(**arguments)
        if "__getitem__" in vars(cls):
            item = with_frozen_result("__getitem__", vars(cls)["__getitem__"])
            setattr(cls, "__getitem__", item)  # noqa: B010 - hidden from type checkers

    async def _awaited_result(self, sent: Any) -> Any:
        """Return the result of a call, given what `_call` or `_call_through` has returned."""
        raise NotImplementedError

    def _call_through(self, client: Client, method: str, *args: Any) -> Any:
        """Call a method through a client, also while the proxy collects its own calls."""
        raise NotImplementedError

    def _open_client(
        self,
        bootstrap: str,
        timeout: Duration,
        name: str,
        session: object,
        arguments: dict[str, Any],
    ) -> None:
        check_type("name", name, str, "a str")
        if arguments:
            if (init := getattr(type(self), INIT, None)) is None:
                raise TypeError(f"{type(self).__name__} takes no arguments")
            cls = self._concoord_class
            if hasattr(type(self), CREATE) if cls is None else is_declared_explicit(cls):
                raise TypeError(f"objects of {self._class} need concoord.create(proxy, ...)")
            signature_of(init).bind(None, **arguments)
        if session is None:
            self._own_session(self._new_client(*connection_arguments(bootstrap, timeout), name))
        else:
            lender = lending_client(session, bootstrap, timeout)
            self._borrow_session(lender.object(type(self), name))
        if arguments:
            self._use(self._client.created_with(arguments))

    def _new_client(self, bootstrap: str, timeout: float, name: str) -> Client:
        return class_identity.lazy_client(bootstrap, timeout, type(self), name)

    def _own_session(self, client: Client) -> None:
        self._ownership = Ownership.OWNED
        self._use(client)

    def _borrow_session(self, client: Client) -> None:
        self._ownership = Ownership.BORROWED
        self._use(client)

    async def _return_session(self) -> None:
        """Close a proxy that borrows its session. Subclasses also release what the proxy holds."""
        self._use(closed_client(type(self), self._client))

    def _use(self, client: Client) -> None:
        self._client = client

    async def _close_client(self) -> None:
        self._client.close()

    async def _close_proxy(self) -> None:
        if self._ownership is Ownership.BORROWED:
            self._ownership = Ownership.RETURNED
            await self._return_session()
        elif self._ownership is Ownership.OWNED:
            await self._close_client()

    def _guarded_copy(self, holder: Client, token: int) -> Self:
        guarded = type(self).__new__(type(self))
        guarded._borrow_session(self._client.guarded(holder, token))  # noqa: SLF001 - a member of this same class
        return guarded

    async def _remote_text(self) -> Any:
        try:
            return await self._awaited_result(self._call_through(self._client, "__str__"))
        except NoSuchMethodError:
            # Python's `str` also falls back to `__repr__`.
            return await self._awaited_result(self._call_through(self._client, "__repr__"))

    async def _described_holders(self) -> Any:
        try:
            description = await self._awaited_result(
                self._call_through(self._client, DESCRIBE, True)
            )
            return description["holders"]
        except LookupError:
            # The object does not exist yet.
            return []

    @property
    def session(self) -> Session:
        """The `Session` of this proxy. Other proxies may share the session."""
        return Session._of(self._client)  # noqa: SLF001

    def __repr__(self) -> str:
        """Return the class, the name of the object, and the folder or the replicas."""
        name = f" {self._client.name!r}" if self._client.name else ""
        place = without_folder_addresses(self._client.bootstrap)
        return f"<{type(self).__name__}{name} at {place}>"

    def __deepcopy__(self, _memo: object) -> NoReturn:
        """Raise `TypeError`, since the copy would not have a state of its own."""
        refuse_copy(self)


def check_token(token: object) -> None:
    """Raise `TypeError` unless the argument of `guarded_by` is an int or `None`."""
    check_type("token", token, SupportsIndex | None, "a fencing token, which is an int")
