"""Sessions, which proxies may share, and their states."""

from __future__ import annotations

import contextlib
import re
import threading
import time
import weakref
from typing import TYPE_CHECKING, Any, Literal, TypeVar, cast, overload

from concoord._base import hooks
from concoord._base.argument_types import check_callable, check_type, wrong_type
from concoord._base.compat import Compat, follows_2_2
from concoord._base.duration import Duration, to_seconds
from concoord._base.index import AN_INDEX, Index
from concoord._base.old_names import keep_old_name
from concoord._base.program_warnings import warn
from concoord._base.search import Search, only_name, with_search_options
from concoord._client import object_proxy
from concoord._client.blocking import finish
from concoord._client.event_readers import OF_CLASS, AsyncEvents, Events
from concoord._client.folder.presence import kept_client, leave_unused_folders
from concoord._client.history_records import History
from concoord._client.index_rows import Rows
from concoord._client.object_names import ObjectNames, _dotted_name, class_client
from concoord._client.session_batch import Batch
from concoord._client.transaction import Transaction
from concoord._concoord import Client
from concoord._values.forwarding import NOT_GIVEN, with_usual_signature

if TYPE_CHECKING:
    from collections.abc import Callable
    from datetime import datetime

    from duckdb import DuckDBPyRelation
    from typing_extensions import Self, Unpack

    from concoord._base.index import IndexOf
    from concoord._base.search import (
        CountOptions,
        DistinctOptions,
        FieldsRow,
        FindFieldsOptions,
        FindOptions,
        Row,
    )
    from concoord._client.awaited_proxy import AwaitedProxy
    from concoord._values.forwarding import ObjectName
    from concoord._wiring_types import AioProxy, AsyncJobs, Jobs

T = TypeVar("T")
A = TypeVar("A", bound="AioProxy")

DEFAULT_TIMEOUT = 60
"""The default of `timeout` in the signatures of all proxies."""

POLL_SECONDS = 0.1
"""How often listeners read the state of a session."""


class _NotGiven(int):
    """A default value that can be told apart from the same number passed as an argument."""


_NO_TIMEOUT_GIVEN = _NotGiven(DEFAULT_TIMEOUT)


class Session:
    """A session with a cluster. Any number of proxies may share it.

    It stays alive in the background. When it is closed, or when the cluster has not heard from it
    for the session timeout, the cluster releases its locks.
    """

    __slots__ = ("_client",)

    def __init__(
        self,
        bootstrap: str,
        timeout: Duration = _NO_TIMEOUT_GIVEN,
        *,
        reads: Literal["leader", "followers"] = "leader",
        lazy: bool = False,
    ) -> None:
        """Connect to the replicas at `bootstrap`, as `Proxy` does.

        With `lazy`, the first call connects instead, so a program can start during an outage. With
        `lazy` or a `timeout`, the session tries for the whole timeout. Otherwise it gives up once
        all addresses have refused it for five seconds.

        With `reads="followers"`, followers and learners run the read-only calls of hosted objects.
        These still see all earlier changes, and a slow one does not delay writes.
        """
        bootstrap, seconds = connection_arguments(bootstrap, timeout)
        if reads == "followers":
            addresses, _, options = bootstrap.partition("?")
            bootstrap = f"{addresses}?reads=followers" + (options and f"&{options}")
        elif reads != "leader":
            message = f"reads must be 'leader' or 'followers', not {reads!r}"
            raise ValueError(message)
        if not lazy and (timeout is _NO_TIMEOUT_GIVEN or follows_2_2()):
            self._client = Client(bootstrap, seconds, None)
            return
        self._client = Client.patient(bootstrap, seconds)
        if not lazy:
            self._client.wait_until_connected()

    @classmethod
    def _of(cls, client: Client) -> Self:
        session = cls.__new__(cls)
        session._client = client  # noqa: SLF001
        return session

    @property
    def state(self) -> str:
        """The state of the session.

        - `"none"`: no call has been made yet.
        - `"connected"`
        - `"reconnecting since 1.5 s"`
        - `"lost"`: the session is lost, or may be: no reply came for the session timeout.
        - `"closed"`
        """
        state, seconds = _state(self._client)
        return f"{state} since {seconds:.1f} s" if state == "reconnecting" else state

    def on_change(self, callback: Callable[[str], object]) -> None:
        """Call `callback` with the new state whenever the state changes.

        The argument is the first word of `state`. The last one is `"closed"`. Each callback runs in
        its own thread, which reads the state ten times a second. It may miss a state that is
        shorter, or that begins while the callback runs, but it never misses a loss. Exceptions of
        the callback are ignored.
        """
        check_callable("callback", callback)
        run = _Listener(self._client, callback).run
        threading.Thread(target=run, name="concoord-session", daemon=True).start()

    @property
    def lost_event(self) -> LostEvent:
        """An event that is set while the session is lost, or may be."""
        client = self._client
        return LostEvent(
            lambda: _state(client)[0] in ("lost", "closed"), lambda: client.health()[3]
        )

    @property
    def number(self) -> int | None:
        """The number of the session in the cluster, or `None` if no session is open."""
        return self._client.health()[2]

    @with_usual_signature
    def get(self, cls: type[T], name: ObjectName = NOT_GIVEN, /, **arguments: Any) -> T:
        """Return the proxy of an object, which behaves like the object itself.

        >>> cart = db.get(Cart, "ada")
        >>> cart.add("tea")
        >>> print(cart.total, list(cart))

        A name may also be an int or a UUID, which stands for its text. Further arguments are those
        of the constructor: they create the object now unless it exists. Without them, this makes no
        call. A built-in or ready-made class gets its usual proxy.

        The keyword `name` is the name of the object, unless a positional name precedes it. So
        `db.get(User, 1, name="Ada")` passes "Ada" to the constructor.
        """
        return cast("T", object_proxy.get(self, cls, name, arguments))

    def one(self, index: IndexOf[T], /, *values: object) -> T | None:
        """Return the proxy of the object with these values in an index, or `None`.

        Raise `LookupError` if several objects match. Compare the result with `is None`, because the
        proxy of an object whose `len` is 0 is false, too.
        """
        check_type("index", index, Index, AN_INDEX)
        name = only_name(index, list(self.find(index, *values, limit=2)))
        return None if name is None else self.get(index.owner, name)

    def jobs(self, name: str = "", *, strict_steps: bool = True) -> Jobs:
        """Return a queue of jobs. `strict_steps` is the default for its tasks."""
        queue = hooks.proxy_class("Jobs")
        return cast("Jobs", queue(name=name, session=self, strict_steps=strict_steps))

    def objects(
        self,
        cls: Callable[..., object] | str,
        prefix: str = "",
        after: str | None = None,
        limit: int | None = None,
    ) -> ObjectNames:
        """Return the names of the objects of a class in order, for `for` or `async for`.

        `cls` is a hosted class, any proxy class, or a dotted name. The names start with `prefix`,
        and come after the name `after`. There are at most `limit`, and only those that the token
        may read. An object that is created or removed during the loop may be listed or not. Each
        other one is listed once.
        """
        return ObjectNames(self._client, cls, prefix, after, limit)

    @overload
    def find(
        self, index: Index | str | type, /, *values: object, **options: Unpack[FindOptions]
    ) -> Rows[Row]: ...
    @overload
    def find(
        self, index: Index | str | type, /, *values: object, **options: Unpack[FindFieldsOptions]
    ) -> Rows[FieldsRow]: ...
    @with_search_options
    def find(self, index: Index | str | type, /, *values: object, **options: Any) -> Rows[Any]:
        """Return the objects with these values in an index, for `for` or `async for`.

        >>> for row in db.find(Order.by_customer, "bob", reverse=True, limit=20):
        ...     print(row.name, row.key)

        A class in place of the index finds all its objects. Their key is the name.

        >>> for row in db.find(Order, fields=["customer", "data.cents"]):
        ...     print(row.name, row.fields["data.cents"])

        The values are for the first attributes of the index, and may be `concoord.any_of(...)`.
        `start`, `stop` and `prefix` restrict the next attribute: `start <= value < stop` must hold,
        or the value must begin with `prefix`. `where=[(index, value)]` keeps only the objects that
        other indexes find, too.

        Rows come in the order of their keys, and then of their names. `after` is the cursor of a
        row. `call` names a read-only method, which runs with `args` on each object. `fields` is a
        list of paths to stored values, or `True` for all public attributes.

        `offset` skips rows. With a `limit` of at most 1,000, all rows are read at one moment, if
        they fit 4 MiB. With `fields`, their objects must also fit 2 MiB.
        """
        return Rows(self._client, index, Search.of("find", index, values, options))

    @with_search_options
    def count(
        self, index: Index | str | type, /, *values: object, **options: Unpack[CountOptions]
    ) -> int:
        """Return how many rows `find` has. Beyond 100,000, it counts in several requests."""
        rows = Rows(self._client, index, Search.of("count", index, values, options))
        return finish(rows._count(is_awaited=False))  # noqa: SLF001 - private to users, not to this package

    @with_search_options
    def distinct(
        self, index: Index | str, /, *values: object, **options: Unpack[DistinctOptions]
    ) -> list[Any]:
        """Return the values that the next attribute has among the rows of `find`, each once.

        >>> db.distinct(Article.by_tag, prefix="t", limit=10)
        ['tea', 'travel']

        With `counts=True`, each value comes in a pair with its number of rows.
        """
        rows = Rows(self._client, index, Search.of("distinct", index, values, options))
        return finish(rows._all(is_awaited=False))  # noqa: SLF001 - private to users, not to this package

    def events(self, cls: Callable[..., object] | str, after: int | None = None) -> Events:
        """Start to read the events of all objects of a hosted class, as `concoord.events` does.

        They have one order and one position. Each has the `name` of its object.
        """
        return Events(class_client(self._client, cls), after, OF_CLASS)._start()  # noqa: SLF001

    def history(
        self,
        cls: Callable[..., object] | str | None = None,
        name: str | None = None,
        *,
        token: str | None = None,
        since: datetime | Duration | None = None,
        until: datetime | Duration | None = None,
        after: str | None = None,
        limit: int | None = None,
        follow: bool = False,
    ) -> History:
        """Return records of the history, newest first, for `for` or `async for`.

        They belong to one object, to a class, or to all objects for which the token has the right
        `admin`. `cls` is a class, a proxy class, or a name with or without the module.

        - `token` selects what clients with this name in their token did.
        - `since` and `until` are times, or ages such as `"1h"`. `until` itself is excluded.
        - `after` is the position of a record. The records after it come oldest first.
        - With `follow`, the records come oldest first, and the loop waits for new ones.

        In the last two cases, the loop raises `HistoryLostError` where records are missing.
        """
        selection = (None if cls is None else _dotted_name(cls), name, token)
        return History(
            self._client,
            selection,
            since=since,
            until=until,
            after=after,
            limit=limit,
            follow=follow,
        )

    def sql(self, query: str, /, params: object = None) -> DuckDBPyRelation:
        """Run an SQL query on a copy of the objects from one moment. Return DuckDB's relation.

        >>> db.sql("SELECT sum(cents) FROM Invoice WHERE status = ?", params=["open"]).fetchall()
        [(1700,)]

        Each class is a table, and each attribute a column. `params` is a list for `?`, or a dict
        for `$name`. This needs the extra `sql`, and a folder or the cluster key.
        """
        from concoord._client.sql.queries import query_in_thread

        return query_in_thread(self._client, query, params)

    def transaction(self) -> Transaction:
        """Collect the calls of a `with` or `async with` block, and run them all or not at all.

        >>> with session.transaction() as t:
        ...     alice.withdraw(30)
        ...     bob.deposit(30)
        >>> t.results
        [70, 30]

        Each call that this thread or task makes in the block joins the transaction. Its proxy must
        share this session. The end of the block sends the calls, and raises the first exception.
        """
        return Transaction(self._client)

    def batch(self) -> Batch:
        """Send the calls of a `with` or `async with` block without waiting for each reply.

        >>> with db.batch() as batch:
        ...     for name in db.objects(Account):
        ...         db.get(Account, name).deposit(5)
        >>> batch.results
        [105, 35]

        The block may have any number of calls, of any objects of this session. They run in order,
        each exactly once. A batch is not atomic: a call that raises stops no other call. The end of
        the block waits for all calls, and raises the first exception. If the block itself raises,
        the calls that were sent stay, and the others are dropped.
        """
        return Batch(self._client)

    def close(self) -> None:
        """End the session, for all proxies that share it."""
        self._client.close()
        leave_unused_folders()

    def __enter__(self) -> Self:
        """Return the session. The end of the `with` block closes it."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close the session."""
        self.close()

    def __repr__(self) -> str:
        """Return the replicas and the state."""
        return f"<Session at {self._client.bootstrap}: {self.state}>"


class AsyncSession(Session):
    """A `Session` for asyncio. Its proxies, `one`, `count`, `distinct` and `events` are awaited."""

    __slots__ = ()

    @classmethod
    def of(cls, proxy: object) -> Self:
        """Return the session of a proxy. On `proxy.session`, `count` and `events` would block."""
        return cls._of(lending_client(proxy, "", DEFAULT_TIMEOUT))

    @overload  # type: ignore[override]
    def get(self, cls: type[A], name: ObjectName = NOT_GIVEN, /, **arguments: Any) -> A: ...
    @overload
    def get(
        self, cls: type[T], name: ObjectName = NOT_GIVEN, /, **arguments: Any
    ) -> AwaitedProxy[T]: ...
    @with_usual_signature
    def get(self, cls: type, name: ObjectName = NOT_GIVEN, /, **arguments: Any) -> Any:
        """Return the proxy of an object. `await` its calls and its attributes.

        With arguments, its first call creates the object unless it exists.
        """
        from concoord._client import awaited_proxy  # it imports asyncio

        return awaited_proxy.get(self, cls, name, arguments)

    async def one(  # type: ignore[override]
        self, index: IndexOf[T], /, *values: object
    ) -> AwaitedProxy[T] | None:
        """Return the proxy of the object with these values in an index, or `None`."""
        check_type("index", index, Index, AN_INDEX)
        name = only_name(index, [row async for row in self.find(index, *values, limit=2)])
        return None if name is None else self.get(index.owner, name)

    def jobs(self, name: str = "", *, strict_steps: bool = True) -> AsyncJobs:  # type: ignore[override]
        """Return a queue of jobs. `strict_steps` is the default for its tasks."""
        queue = hooks.asyncio_proxy_class("Jobs")
        return cast("AsyncJobs", queue(name=name, session=self, strict_steps=strict_steps))

    @with_search_options
    async def count(  # type: ignore[override]
        self, index: Index | str | type, /, *values: object, **options: Unpack[CountOptions]
    ) -> int:
        """Return how many rows `find` has."""
        rows = Rows(self._client, index, Search.of("count", index, values, options))
        return await rows._count(is_awaited=True)  # noqa: SLF001 - private to users, not to this package

    @with_search_options
    async def distinct(  # type: ignore[override]
        self, index: Index | str, /, *values: object, **options: Unpack[DistinctOptions]
    ) -> list[Any]:
        """Return the values that the next attribute has among the rows of `find`, each once."""
        rows = Rows(self._client, index, Search.of("distinct", index, values, options))
        return await rows._all(is_awaited=True)  # noqa: SLF001 - private to users, not to this package

    async def events(  # type: ignore[override]
        self, cls: Callable[..., object] | str, after: int | None = None
    ) -> AsyncEvents:
        """Start to read the events of all objects of a hosted class."""
        return await AsyncEvents(class_client(self._client, cls), after, OF_CLASS)._start()  # noqa: SLF001

    async def sql(self, query: str, /, params: object = None) -> DuckDBPyRelation:  # type: ignore[override]
        """Run an SQL query in another thread. Return DuckDB's relation, which has the rows."""
        from concoord._client.sql.queries import query_in_task

        return await query_in_task(self._client, query, params)


def connection_arguments(bootstrap: str, timeout: Duration) -> tuple[str, float]:
    """Check the first two arguments of a proxy or a session. Return them as `Client` takes them."""
    check_type("bootstrap", bootstrap, str, "a str such as '10.0.0.1:14000,10.0.0.2:14000'")
    # Report an invalid value now, and not when it first matters.
    Compat.from_env()
    # Replicas use ports from 14000 on, so such a timeout is probably a misplaced port. 14400 is the
    # exception, since it is four hours.
    is_like_port = type(timeout) is int and timeout in range(14000, 15000) and timeout != 14400
    if is_like_port and not re.search(r"(^[^:?]*|\]):\d", bootstrap):
        message = (
            f"{timeout} is taken as the timeout in seconds. For a port, write 'HOST:{timeout}'; "
            f"for such a timeout, '{timeout}s'"
        )
        warn(message)
    return bootstrap, to_seconds("timeout", timeout)


def lending_client(session: object, bootstrap: str, timeout: Duration) -> Client:
    """Return the client of the `session` argument of a proxy.

    Warn if the proxy was also given a `bootstrap` or a `timeout`, which the session overrides.
    """
    client = getattr(session, "_client", None)
    if not isinstance(client, Client):
        raise wrong_type("session", session, "a Session, such as proxy.session")
    if bootstrap and bootstrap != client.bootstrap:
        warn(f"bootstrap is ignored with session=, which uses {client.bootstrap}")
    # Programs may pass anything here, such as `None`.
    with contextlib.suppress(TypeError, ValueError):
        if timeout != DEFAULT_TIMEOUT and to_seconds("timeout", timeout) != client.timeout:
            warn(
                f"timeout is ignored with session=, whose own {client.timeout:g} seconds apply: "
                "set it in Session(bootstrap, timeout)"
            )
    return client


def _state(client: Client) -> tuple[str, float]:
    state, seconds, _, losses = client.health()
    lost = state == "doubtful" or (state == "none" and losses)
    return ("lost" if lost else state), seconds


class LostEvent:
    """A read-only `threading.Event` that is set while the lock or session is lost, or may be.

    It has no state of its own and takes no lock, so signal handlers may use it. `wait` polls ten
    times a second.
    """

    __slots__ = ("_losses", "is_set")

    def __init__(self, is_set: Callable[[], bool], losses: Callable[[], int] = lambda: 0) -> None:
        """Read the state from `is_set`.

        `losses` counts the losses so far, so that `wait` also notices a loss that has ended since.
        """
        self.is_set = is_set
        self._losses = losses

    def wait(self, timeout: Duration | None = None) -> bool:
        """Wait until the event is set, for at most `timeout` seconds. Return whether it was set."""
        end = None if timeout is None else time.monotonic() + to_seconds("timeout", timeout)
        before = self._losses()
        while not self.is_set() and self._losses() == before:
            remaining = POLL_SECONDS if end is None else end - time.monotonic()
            if remaining <= 0:
                return False
            time.sleep(min(remaining, POLL_SECONDS))
        return True


class _Listener:
    """Reports the state changes of a client's session to one callback.

    It does not keep the client alive, and stops when the client is gone.
    """

    def __init__(self, client: Client, callback: Callable[[str], object]) -> None:
        # The session with a folder outlives its `Session` while a proxy uses it.
        self._clients = [weakref.ref(it) for it in (client, kept_client(client)) if it is not None]
        self._callback = callback
        self._before, _ = _state(client)
        self._losses = client.health()[3]

    def run(self) -> None:
        while self._before != "closed":
            time.sleep(POLL_SECONDS)
            client = self._living_client()
            if client is None:
                return
            state, _ = _state(client)
            losses = client.health()[3]
            del client
            if losses > self._losses and state != "closed" and self._before != "lost":
                # A new session may be connected already. The loss must be reported nevertheless.
                self._report("lost")
            self._losses = losses
            if state != self._before:
                self._report(state)

    def _living_client(self) -> Client | None:
        clients = (reference() for reference in self._clients)
        return next((it for it in clients if it is not None), None)

    def _report(self, state: str) -> None:
        self._before = state
        with contextlib.suppress(Exception):
            self._callback(state)


keep_old_name(__name__)
