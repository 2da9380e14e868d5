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
from concoord._base.duration import Duration, to_seconds
from concoord._base.index import AN_INDEX, Index
from concoord._base.old_names import keep_old_name
from concoord._base.search import Search, only_name
from concoord._client import object_proxy
from concoord._client.blocking import finish
from concoord._client.event_readers import OF_CLASS, AsyncEvents, Events
from concoord._client.folder.presence import kept_client, leave_unused_folders
from concoord._client.history_records import History
from concoord._client.index_rows import Rows
from concoord._client.object_names import ObjectNames, _dotted_name, class_client
from concoord._client.session_batch import Batch
from concoord._client.transaction import Transaction
from concoord._concoord import Client, without_folder_addresses
from concoord._values.forwarding import NOT_GIVEN

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from datetime import datetime
    from typing import Self

    from duckdb import DuckDBPyRelation
    from typing_extensions import Unpack

    from concoord._base.index import IndexOf
    from concoord._base.search import (
        FieldsRow,
        FindFieldsOptions,
        FindOptions,
        Row,
        Where,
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
    """A program's connection to a folder or a cluster. `concoord.open` returns a session.

    >>> with concoord.Session("127.0.0.1:14000", timeout="10s") as db:
    ...     db.get(Account, "alice").deposit(50)
    50

    Any number of threads and proxies may share a session. A session keeps itself alive in the
    background, and the program's locks belong to the session. The cluster releases these locks when
    you close the session, or when the cluster has not heard from the program for the session
    timeout, which is ten seconds by default. The next call then opens a new session by itself.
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
        """Connect to the replicas of a cluster.

        Args:
            bootstrap: The addresses of the replicas, as `Proxy` takes them.
            timeout: The longest wait for the reply to a call, as a `Duration`. If you pass
                `timeout` or `lazy`, the session also tries to connect for this long. Otherwise the
                session gives up once all addresses have refused it for five seconds.
            reads: With `"followers"`, the replicas other than the leader run the read-only methods
                of your classes. These reads still see all earlier changes, and a slow method does
                not delay writes. An idle leader may help with methods that have always been quick.
            lazy: Whether to connect at the first call instead of now, so that the program can start
                during an outage.

        Raises:
            BootstrapError: `bootstrap` contains no address.
            UnreachableError: No replica answers.
        """
        bootstrap, seconds = connection_arguments(bootstrap, timeout)
        if reads == "followers":
            addresses, _, options = bootstrap.partition("?")
            bootstrap = f"{addresses}?reads=followers" + (options and f"&{options}")
        elif reads != "leader":
            message = f"reads must be 'leader' or 'followers', not {reads!r}"
            raise ValueError(message)
        if not lazy and timeout is _NO_TIMEOUT_GIVEN:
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
        """The state of the session, as a string.

        >>> db.count(Order)
        3
        >>> db.state
        'connected'

        - `"none"`: the session has made no call yet.
        - `"connected"`: the cluster answers.
        - `"reconnecting since 1.5 s"`: the session is looking for a replica that answers.
        - `"lost"`: the cluster has ended the session, or may have ended it, because no reply came
          for the session timeout.
        - `"closed"`: the program has closed the session.
        """
        state, seconds = _state(self._client)
        return f"{state} since {seconds:.1f} s" if state == "reconnecting" else state

    def on_change(self, callback: Callable[[str], object]) -> None:
        """Call a function whenever the state of the session changes.

        >>> states = []
        >>> db.on_change(states.append)

        Each callback runs in its own thread, which reads the state ten times a second. The callback
        may miss a shorter state, or a state that begins while the callback runs. But the callback
        never misses `"lost"`.

        Args:
            callback: A function that takes the first word of the new `Session.state`. Its last call
                gets `"closed"`. Exceptions of the callback are ignored.
        """
        check_callable("callback", callback)
        run = _Listener(self._client, callback).run
        threading.Thread(target=run, name="concoord-session", daemon=True).start()

    @property
    def lost_event(self) -> LostEvent:
        """An event that is set while the state of the session is `"lost"` or `"closed"`.

        >>> db.lost_event.is_set()
        False

        Like a `threading.Event`, the event has the methods `is_set()` and `wait(timeout)`.
        """
        client = self._client
        return LostEvent(
            lambda: _state(client)[0] in ("lost", "closed"), lambda: client.health()[3]
        )

    @property
    def number(self) -> int | None:
        """The number of the session in the cluster, or `None` if no session is open there.

        >>> from concoord.proxy import Lock
        >>> lock = db.get(Lock, "deploy")
        >>> with lock:
        ...     lock.holders()[0].session == db.number
        True
        """
        return self._client.health()[2]

    def get(self, cls: type[T], name: ObjectName = NOT_GIVEN, /, **arguments: Any) -> T:
        """Return the proxy of an object. The proxy behaves like the object itself.

        >>> alice = db.get(Account, "alice")
        >>> alice.deposit(50)
        50
        >>> alice.balance
        50

        The proxy sends each method call to the replicas, and returns a copy of the result. It also
        forwards attributes, properties, loops, operators, `str` and `bool`. `==`, `hash` and `repr`
        use only the class and the name of the object, and make no call. If a method returns `self`,
        the caller gets the proxy. The proxy does not reach other names that begin with an
        underscore, methods with `async def`, or the `with` statement of your class.

        Change an object only through its methods. An attribute or an item is a copy that refuses
        changes with a `TypeError`, and `copy.deepcopy` returns a value that you may change. The
        copy can't refuse `heapq.heappush`, or a change of an instance that is written in C or
        defines its own pickling, such as a `DataFrame`. Such a change is lost without an error.

        For anything other than a method, a token needs the right `--attributes`. It also needs
        `--read` for a stored attribute, and `--call` for a property or an operator that lacks
        `concoord.readonly`.

        Without further arguments, `get` makes no call. The first call that may change the object
        creates the object. With further arguments, `get` creates the object now, unless the object
        exists:

        >>> db.get(Order, 4, customer="eve", cents=700).customer
        'eve'

        Args:
            cls: One of your classes, or a class of ConCoord such as `Lock` or `Schedule`. A class
                of ConCoord gets its proxy from `concoord.proxy`.
            name: The name of the object, of up to 1,024 bytes. It is `""` by default. An int or a
                UUID stands for its text. You may also pass the name as a keyword.
            **arguments: The arguments of the constructor. After a positional name, the keyword
                `name` goes to the constructor, too, as in `db.get(User, 1, name="Ada")`.

        Returns:
            The proxy. Type checkers take the proxy for an instance of `cls`.

        Raises:
            TypeError: `name` has another type. Or you have passed `arguments` for a class with
                `__concoord_explicit__ = True`, which needs `concoord.create`.
        """
        return cast("T", object_proxy.get(self, cls, name, arguments))

    def one(self, index: IndexOf[T], /, *values: object) -> T | None:
        """Return the only object that has these values in an index, or `None`.

        >>> db.one(Order.by_customer, "ada").cents
        1200
        >>> db.one(Order.by_customer, "eve") is None
        True

        Args:
            index: An `Index` of a class, usually a unique index.
            *values: The values of the first attributes of the index.

        Returns:
            The proxy of the object, or `None` if no object matches. Test the result with `is None`,
            because the proxy of an object whose `len` is 0 is false, too.

        Raises:
            LookupError: Several objects match.
        """
        check_type("index", index, Index, AN_INDEX)
        name = only_name(index, list(self.find(index, *values, limit=2)))
        return None if name is None else self.get(index.owner, name)

    def jobs(self, name: str = "") -> Jobs:
        """Return a queue of jobs. This method makes no call.

        >>> mail = db.jobs("mail")
        >>> @mail.task
        ... def welcome(job, address):
        ...     job.step("send", print, "welcome to", address)
        >>> welcome.start("ada@example.com").status()
        'ready'

        Args:
            name: The name of the queue.

        Returns:
            A `Jobs` that uses this session.
        """
        queue = hooks.proxy_class("Jobs")
        return cast("Jobs", queue(name=name, session=self))

    def objects(
        self,
        cls: Callable[..., object] | str,
        prefix: str = "",
        after: str | None = None,
        limit: int | None = None,
    ) -> ObjectNames:
        """Return the names of the objects of a class, in sorted order.

        >>> list(db.objects(Order))
        ['1', '2', '3']
        >>> list(db.objects(Order, after="1", limit=1))
        ['2']

        The loop gets only the names that the program's token may read. An object that is created or
        removed during the loop may be listed or not. Every other object is listed once.

        Args:
            cls: One of your classes, a proxy class, or a dotted name such as `"shop.Order"`.
            prefix: List only the names that start with this text.
            after: List only the names after this name.
            limit: List at most this many names.

        Returns:
            An `ObjectNames`, for `for` or `async for`.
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
    def find(
        self,
        index: Index | str | type,
        /,
        *values: object,
        where: Where | None = None,
        start: object = None,
        stop: object = None,
        prefix: str | None = None,
        reverse: bool = False,
        offset: int = 0,
        limit: int | None = None,
        after: str | None = None,
        call: str | None = None,
        args: Sequence[object] = (),
        fields: Sequence[str] | Literal[True] | None = None,
    ) -> Rows[Any]:
        """Search the objects of a class, through an index or by their names.

        >>> for row in db.find(Order.by_customer, "bob", reverse=True, limit=20):
        ...     print(row.name, row.key)
        3 ('bob', 900)
        2 ('bob', 500)

        A class in place of the index finds all objects of the class. The key of each row is then
        the name of the object:

        >>> for row in db.find(Order, fields=["customer"]):
        ...     print(row.name, row.fields["customer"])
        1 ada
        2 bob
        3 bob

        Rows come in the order of their keys, and then of their names. The loop reads the rows in
        pages. It never repeats a row, but may miss an object whose key changes between two pages.
        With a `limit` of at most 1,000, all rows are from one moment, if they fit into 4 MiB. With
        `fields`, their objects must also fit into 2 MiB.

        A search without `call` and `fields` loads no object. A condition in `where` is cheap if the
        searched index also has the attributes for which the condition gives no value, and neither
        index uses `concoord.each` for them. Otherwise the replica first visits all keys that match
        the condition.

        A token needs the right `--read` for the whole class, and with `fields` also `--attributes`.

        Args:
            index: An `Index`, its dotted name such as `"shop.Order.by_customer"`, or a class.
            *values: The values that the first attributes of the index must have. Each value may be
                a `concoord.any_of`. The attribute after these is called the next attribute below.
            where: Up to eight conditions such as `(Order.by_tag, "tea")`. Each condition has
                another index of the class and values for that index, which must find the object,
                too.
            start: The next attribute must be at least this value.
            stop: The next attribute must be less than this value. `None` lies in no range.
            prefix: The next attribute must be a string that starts with this text.
            reverse: Whether the greatest key comes first.
            offset: Skip this many rows, at most 200,000.
            limit: Return at most this many rows.
            after: Continue after the row that has this `cursor`, even if its object is gone.
            call: The name of a read-only method. The method runs on each object, and gives the
                `result` of its row.
            args: The arguments of that method.
            fields: Up to 100 paths of public values, such as `["customer", "data.cents"]`, or
                `True` for all public attributes except a `SortedDict`. Each row gets copies of
                these values. For a property, use `call` instead.

        Returns:
            A `Rows`, for `for` or `async for`. Each item is a `Row`, or with `fields` a
            `FieldsRow`.

        Raises:
            TypeError: An option is unknown, or a value has a type that no index can store. Or a
                path in `fields` names a property, or leads to a value that can't be sent.
            LookupError: No object has the first attribute of a path of `fields`, and the code never
                mentions it. A class with more than 10,000 objects gives a warning instead. So does
                such a name after a dot, if the present values can't get it, as texts, numbers and
                dataclasses can't. A token gets that warning only if it has `--admin`.
            TooLargeError: The search has more than 10,000 combinations of `any_of` values, or one
                request would visit more than 250,000 keys.
        """
        options = {
            "where": where, "start": start, "stop": stop, "prefix": prefix, "reverse": reverse,
            "offset": offset, "limit": limit, "after": after, "call": call, "args": args,
            "fields": fields,
        }  # fmt: skip
        return Rows(self._client, index, Search.of("find", index, values, options))

    def count(
        self,
        index: Index | str | type,
        /,
        *values: object,
        where: Where | None = None,
        start: object = None,
        stop: object = None,
        prefix: str | None = None,
    ) -> int:
        """Count the objects that a search finds, without loading them.

        >>> db.count(Order.by_customer, "bob")
        2
        >>> db.count(Order.by_customer, "bob", start=600)
        1

        Args:
            index: An `Index`, its dotted name, or a class to count all its objects.
            *values: The values that the first attributes of the index must have.
            where: Conditions in other indexes, as for `Session.find`.
            start: The next attribute must be at least this value.
            stop: The next attribute must be less than this value.
            prefix: The next attribute must be a string that starts with this text.

        Returns:
            The number of rows that `Session.find` would return. Beyond 100,000 rows, the number is
            a sum of counts from different moments.
        """
        options = {"where": where, "start": start, "stop": stop, "prefix": prefix}
        rows = Rows(self._client, index, Search.of("count", index, values, options))
        return finish(rows._count(is_awaited=False))  # noqa: SLF001 - private to users, not to this package

    def distinct(
        self,
        index: Index | str,
        /,
        *values: object,
        where: Where | None = None,
        start: object = None,
        stop: object = None,
        prefix: str | None = None,
        reverse: bool = False,
        offset: int = 0,
        limit: int | None = None,
        counts: bool = False,
    ) -> list[Any]:
        """Return the different values of one attribute of an index, in the order of the index.

        >>> db.distinct(Order.by_customer)
        ['ada', 'bob']
        >>> db.distinct(Order.by_customer, counts=True)
        [('ada', 1), ('bob', 2)]

        Args:
            index: An `Index`, or its dotted name.
            *values: The values that the first attributes of the index must have. The result lists
                the values of the next attribute.
            where: Conditions in other indexes, as for `Session.find`.
            start: The next attribute must be at least this value.
            stop: The next attribute must be less than this value.
            prefix: The next attribute must be a string that starts with this text.
            reverse: Whether the greatest value comes first.
            offset: Skip this many values, at most 200,000.
            limit: Return at most this many values.
            counts: Whether to count the rows of each value.

        Returns:
            A list of the values. With `counts`, a list of pairs of a value and its number of rows.
        """
        options = {
            "where": where, "start": start, "stop": stop, "prefix": prefix, "reverse": reverse,
            "offset": offset, "limit": limit, "counts": counts,
        }  # fmt: skip
        rows = Rows(self._client, index, Search.of("distinct", index, values, options))
        return finish(rows._all(is_awaited=False))  # noqa: SLF001 - private to users, not to this package

    def events(self, cls: Callable[..., object] | str, after: int | None = None) -> Events:
        """Start to read the events of all objects of one of your classes.

        >>> reader = db.events(Account)
        >>> db.get(Account, "alice").deposit(50)
        50
        >>> event = reader.next()
        >>> event.name, event.value
        ('alice', {'deposited': 50})

        The events of all objects of the class have one order. The reader gives the same guarantees
        as a reader of `concoord.events`.

        Args:
            cls: The class, or its dotted name.
            after: The position after which the reader starts. By default, the reader starts now.

        Returns:
            An `Events`. Each event has the `name` of its object.

        Raises:
            EventsLostError: The cluster has deleted events after that position.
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
        """Return the records of the history, which tells who has changed which object, and when.

        >>> db.get(Account, "alice").deposit(50)
        50
        >>> for record in db.history(Account, "alice", limit=1):
        ...     print(record.method, record.args, record.status, record.value)
        deposit (50,) returned 50

        The program needs the right `admin` on the objects. The newest record comes first, except
        with `after` or `follow`.

        The history has each call that is not read-only, once. A call that a token does not allow is
        in the audit log instead. A method that is still running holds back the records of all later
        calls. The loop waits two seconds for such a method, and then returns the earlier records.

        Args:
            cls: A class, a proxy class, or the name of a class with or without its module. By
                default, the records are about all objects on which the program has the right
                `admin`.
            name: The name of one object of the class. By default, all objects of the class.
            token: Return only the calls of clients that have this name in their token.
            since: Return only the records from this time on. Pass a `datetime`, or an age such as
                `"1h"`.
            until: Return only the records before this time or age.
            after: The `position` of a record. Return the later records, oldest first.
            limit: Return at most this many records.
            follow: Whether to return the oldest record first, and then to wait for new records.

        Returns:
            A `History`, for `for` or `async for`. Each item is a `HistoryRecord`.

        Raises:
            NoHistoryError: The replica keeps no history. The loop raises this error.
            HistoryLostError: With `after` or `follow`, the loop has reached a gap in the records.
            ValueError: You have passed both `follow` and `until`.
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
        """Run an SQL query on a copy of the objects. The copy is from one moment.

        >>> db.sql('SELECT sum(cents) FROM "Order" WHERE customer = ?', ["bob"]).fetchall()
        [(1400,)]

        The query runs on this host, in DuckDB, which `pip install 'concoord-rs[sql]'` installs. The
        program needs a folder or the cluster key. Each query makes a new copy of the classes that
        it names, which has the effects of all calls that have returned. So put questions that must
        agree into one query.

        **Tables.** Each class is a table, and each stored or declared attribute is a column, up to
        1,000. The column `object_name` is always a text, so join it with a number as in
        `ON c.object_name = o.customer::TEXT`. A constant in the body of a class, such as
        `status = "open"`, is the value for the objects that have not assigned it. A property has no
        column, nor has a name in capitals that no code assigns.

        The items of a `SortedDict` have a table of their own, such as `Customer_notes` for the
        attribute `notes`, with the columns `object_name`, `key` and `value`. So have the items of
        built-in containers, such as `Map_items`. The command `concoord sql` lists all tables.
        `SHOW TABLES` lists none, because it names no class.

        **Types.** The type of a column follows from its values in all rows. Read a field of an
        instance or a key of a dict as `data.total`. The time zone is UTC. `avg` and `/` give
        floats, even for decimals, and `df` turns decimals and sums of integers into floats.

        **Mixed columns.** A query fails if it uses a column whose values have no common type, such
        as texts and numbers. The error shows a query that finds the odd objects. For a mixed column
        `owner`, `SELECT *` shows the values as JSON, in the column `owner_json`.

        **Costs.** A query uses no index. Its copy takes space in `TMPDIR` until the program drops
        the result. DuckDB sorts, groups and joins in memory, which `CONCOORD_SQL_MEMORY` limits,
        and loads no extensions. For a larger sort or an extension, write a Parquet file with
        `concoord sql -o`, and open that file in your own DuckDB.

        Args:
            query: The query. It must be your own, since SQL can read the files of this host.
            params: A list with a value for each `?` in the query, or a dict for each `$name`. Use
                it for all values that come from users.

        Returns:
            A relation of DuckDB, with methods such as `fetchall` and `df`. The query may run only
            when you fetch its rows. A mistake in the query raises `duckdb.Error`.

        Raises:
            RefusedError: The text is not exactly one query. SQL can't change objects.
            AccessDeniedError: The session has a token, and not the cluster key.
        """
        from concoord._client.sql.queries import query_in_thread

        return query_in_thread(self._client, query, params)

    def transaction(self) -> Transaction:
        """Collect the calls of a `with` block, and run either all of them or none.

        >>> alice, bob = db.get(Account, "alice"), db.get(Account, "bob")
        >>> alice.deposit(100)
        100
        >>> with db.transaction() as transaction:
        ...     _ = alice.withdraw(30)
        ...     _ = bob.deposit(30)
        >>> transaction.results
        [70, 30]

        Each call that this thread or asyncio task makes in the block joins the transaction. The
        call returns only a placeholder, because nothing is sent before the end of the block. If a
        call raises an exception, all calls are undone, and the end of the block raises that
        exception. If your own code in the block raises, no call is sent. Even after a timeout,
        either all calls have run or none has.

        Using a placeholder as a result raises `TransactionError`. Only a test with `is None` raises
        nothing, and is always false.

        The calls of other threads and tasks don't join. So begin the block in the function that
        makes the calls, and not, for example, in a dependency of FastAPI. `concoord.create`,
        `concoord.remove` and `concoord.fields` do join. A method that makes its caller wait fails
        the transaction.

        Instead of your own objects, a transaction can change the built-in objects `Map`, `Counter`,
        `AtomicLong` and `AtomicReference`. To make it depend on a value that you have read before
        the block, call `compare_and_set` in the block. If the value has changed meanwhile, the
        transaction fails with `ConflictError`:

        >>> from concoord.proxy import Counter, Map
        >>> stock, orders = db.get(Counter, "stock", value=3), db.get(Map, "orders")
        >>> left = stock.get()
        >>> with db.transaction():
        ...     _ = stock.compare_and_set(left, left - 1)
        ...     _ = orders.put("order-17", "carol")
        >>> stock.get()
        2

        Returns:
            A `Transaction`, for `with` or `async with`.

        Raises:
            TransactionError: The block uses a placeholder, or makes a call that can't join, such as
                the read of an attribute, a search or a call through another session.
            TooLargeError: The transaction has more than 1,000 calls, or more than 4 MiB of
                arguments or of results.
        """
        return Transaction(self._client)

    def batch(self) -> Batch:
        """Send the calls of a `with` block without waiting for each reply.

        >>> with db.batch() as batch:
        ...     for name in "alice", "bob":
        ...         _ = db.get(Account, name).deposit(5)
        >>> batch.results
        [5, 5]

        Use a batch to load or change many objects. The block may have any number of calls, of any
        objects of this session. The calls run in order, and each call runs exactly once. A write
        returns only a placeholder. An attribute, an expression such as `len(cart)`, or a read-only
        method waits for the earlier calls, and returns its real result or raises its exception.

        A batch is not atomic: a call that raises an exception stops no other call. The end of the
        block waits for all calls, and then raises the first exception. If your code in the block
        raises, the calls that were already sent stay in effect, and the other calls are dropped.

        After a timeout or the loss of the session, the batch sends no further calls. The class of
        each exception in `results` says whether that call may have run. After Ctrl-C or a
        cancellation, up to 384 calls that `results` lacks may have run. The timeout of a call
        includes the time of the calls that are under way before it. So if each method takes more
        than a tenth of a second, give the session a longer `timeout`.

        To create objects in a batch, use `concoord.create`. After a `Session.get` with arguments,
        the next call of that proxy waits for the creation, which makes the loop as slow as without
        a batch.

        Returns:
            A `Batch`, for `with` or `async with`.

        Raises:
            TransactionError: The block uses a placeholder, or makes a call that can't join, such as
                a call of a lock or a call through another session.
        """
        return Batch(self._client)

    def close(self) -> None:
        """End the session, for all proxies that share it. The cluster releases its locks.

        >>> other = concoord.open("./data", shop)
        >>> other.close()
        >>> other.state
        'closed'

        Later calls of the proxies raise `ClosedError`. The end of a `with` block closes a session,
        too.
        """
        self._client.close()
        leave_unused_folders()

    def __enter__(self) -> Self:
        """Return the session. The end of the `with` block closes it."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close the session."""
        self.close()

    def __repr__(self) -> str:
        """Return the folder or the replicas, and the state."""
        return f"<Session at {without_folder_addresses(self._client.bootstrap)}: {self.state}>"


class AsyncSession(Session):
    """A session for asyncio. `concoord.aio.open` returns such a session.

    >>> async def main():
    ...     with concoord.aio.open("./data", shop) as db:
    ...         print(await db.get(Account, "alice").deposit(50))
    ...         print(await db.count(Order))
    ...         print([row.name async for row in db.find(Order.by_customer, "bob")])
    >>> asyncio.run(main())
    50
    3
    ['2', '3']

    Await `one`, `count`, `distinct`, `events` and `sql`. Loop over `find`, `objects` and `history`
    with `async for`, and enter `transaction` and `batch` with `async with`.
    """

    __slots__ = ()

    @classmethod
    def of(cls, proxy: object) -> Self:
        """Return the session of a proxy as a session for asyncio.

        Use this method instead of `proxy.session`, whose `count` and `events` would block the event
        loop.
        """
        return cls._of(lending_client(proxy, "", DEFAULT_TIMEOUT))

    @overload  # type: ignore[override]
    def get(self, cls: type[A], name: ObjectName = NOT_GIVEN, /, **arguments: Any) -> A: ...
    @overload
    def get(
        self, cls: type[T], name: ObjectName = NOT_GIVEN, /, **arguments: Any
    ) -> AwaitedProxy[T]: ...
    def get(self, cls: type, name: ObjectName = NOT_GIVEN, /, **arguments: Any) -> Any:
        """Return the proxy of an object, as `Session.get` does. Don't await `get` itself.

        Await the calls and the attributes of the proxy, which is an `aio.AwaitedProxy`. With
        `arguments`, the first call of the proxy creates the object, unless the object exists.
        """
        from concoord._client import awaited_proxy  # it imports asyncio

        return awaited_proxy.get(self, cls, name, arguments)

    async def one(  # type: ignore[override]
        self, index: IndexOf[T], /, *values: object
    ) -> AwaitedProxy[T] | None:
        """Return the only object with these values in an index, as `Session.one` does."""
        check_type("index", index, Index, AN_INDEX)
        name = only_name(index, [row async for row in self.find(index, *values, limit=2)])
        return None if name is None else self.get(index.owner, name)

    def jobs(self, name: str = "") -> AsyncJobs:  # type: ignore[override]
        """Return a queue of jobs for asyncio, as `Session.jobs` does for threads."""
        queue = hooks.asyncio_proxy_class("Jobs")
        return cast("AsyncJobs", queue(name=name, session=self))

    async def count(  # type: ignore[override]
        self,
        index: Index | str | type,
        /,
        *values: object,
        where: Where | None = None,
        start: object = None,
        stop: object = None,
        prefix: str | None = None,
    ) -> int:
        """Count the objects that a search finds, as `Session.count` does."""
        options = {"where": where, "start": start, "stop": stop, "prefix": prefix}
        rows = Rows(self._client, index, Search.of("count", index, values, options))
        return await rows._count(is_awaited=True)  # noqa: SLF001 - private to users, not to this package

    async def distinct(  # type: ignore[override]
        self,
        index: Index | str,
        /,
        *values: object,
        where: Where | None = None,
        start: object = None,
        stop: object = None,
        prefix: str | None = None,
        reverse: bool = False,
        offset: int = 0,
        limit: int | None = None,
        counts: bool = False,
    ) -> list[Any]:
        """Return the different values of an attribute, as `Session.distinct` does."""
        options = {
            "where": where, "start": start, "stop": stop, "prefix": prefix, "reverse": reverse,
            "offset": offset, "limit": limit, "counts": counts,
        }  # fmt: skip
        rows = Rows(self._client, index, Search.of("distinct", index, values, options))
        return await rows._all(is_awaited=True)  # noqa: SLF001 - private to users, not to this package

    async def events(  # type: ignore[override]
        self, cls: Callable[..., object] | str, after: int | None = None
    ) -> AsyncEvents:
        """Start to read the events of all objects of a class, as `Session.events` does."""
        return await AsyncEvents(class_client(self._client, cls), after, OF_CLASS)._start()  # noqa: SLF001

    async def sql(self, query: str, /, params: object = None) -> DuckDBPyRelation:  # type: ignore[override]
        """Run an SQL query in another thread. `Session.sql` describes the query and the result."""
        from concoord._client.sql.queries import query_in_task

        return await query_in_task(self._client, query, params)


def connection_arguments(bootstrap: str, timeout: Duration) -> tuple[str, float]:
    """Check the first two arguments of a proxy or a session. Return them as `Client` takes them."""
    check_type("bootstrap", bootstrap, str, "a str such as '10.0.0.1:14000,10.0.0.2:14000'")
    # Replicas use ports from 14000 on, so such a timeout is probably a misplaced port. 14400 is the
    # exception, since it is four hours.
    is_like_port = type(timeout) is int and timeout in range(14000, 15000) and timeout != 14400
    if is_like_port and not re.search(r"(^[^:?]*|\]):\d", bootstrap):
        raise ValueError(
            f"the timeout {timeout} looks like a port. For a port, write 'HOST:{timeout}'; "
            f"for such a timeout, '{timeout}s'"
        )
    return bootstrap, to_seconds("timeout", timeout)


def lending_client(session: object, bootstrap: str, timeout: Duration) -> Client:
    """Return the client of the `session` argument of a proxy.

    Raise `ValueError` if the proxy's `bootstrap` or `timeout` contradicts the session.
    """
    client = getattr(session, "_client", None)
    if not isinstance(client, Client):
        raise wrong_type("session", session, "a Session, such as proxy.session")
    if bootstrap and bootstrap != client.bootstrap:
        raise ValueError("give either bootstrap or session: a session is already connected")
    is_given = timeout not in (None, DEFAULT_TIMEOUT)
    if is_given and to_seconds("timeout", timeout) != client.timeout:
        raise ValueError(
            f"a proxy has the timeout of its session, which is {client.timeout:g} seconds: omit "
            "timeout, or pass it to Session or concoord.open. To limit the wait for a lock, pass "
            "timeout to acquire"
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
