"""Proxies: classes whose methods are called on the replicas."""

from __future__ import annotations

import contextlib
import functools
import itertools
import math
import sys
from types import FunctionType
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeVar, cast

from concoord._base.argument_types import check_type
from concoord._base.block import outside_of_block
from concoord._base.duration import Duration
from concoord._base.interface import CREATE, interface_of, parse_interface
from concoord._base.old_names import keep_old_name
from concoord._client import class_identity, iteration, tracing
from concoord._client.base_proxy import BaseProxy, check_token
from concoord._client.batch import Batch, catch_up
from concoord._client.blocking import finish
from concoord._client.item_methods import with_frozen_lookups
from concoord._client.object_names import ObjectNames
from concoord._client.object_proxy import BaseObjectProxy, ObjectProxy
from concoord._client.session import Session, connection_arguments
from concoord._client.source import Style, class_name, class_source
from concoord._concoord import Client
from concoord.exception import (
    ConcoordError,
    ObjectRemovedError,
    SessionExpiredError,
    WatchLostError,
)

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Self

    from concoord._base.interface import Interface

WATCH = "__concoordwatch__"
SESSION_ENDED = "the session ended, so changes were missed: read the object and watch it again"
_WATCHERS = itertools.count(1)
"""Caller numbers of watches. Each watch has its own, so that it is independent of the others."""

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class Party(NamedTuple):
    """A client that holds a lock or a similar object, as `Proxy.holders` returns it.

    >>> import os
    >>> from concoord.proxy import Lock
    >>> lock = db.get(Lock, "deploy")
    >>> with lock:
    ...     lock.holders()[0].process == os.getpid()
    True

    The client itself reports its host, its process and its program.
    """

    host: str
    """The name of the client's host."""
    process: int
    """The id of the client's process."""
    program: str
    """The name of the client's program."""
    address: str | None
    """The address from which the client is connected, as the replicas see it."""
    session: int
    """The number of the client's session."""
    since: float
    """When it acquired the object: seconds since 1970, by the clock of the replicas.

    It is `math.nan` if a lock of `concoord.threadingobject` was acquired in cluster version 1.
    """


class Proxy(BaseProxy):
    """The base class of the proxies in `concoord.proxy`, and of those from `concoord.proxy_for`.

    >>> from concoord.proxy import Counter, Lock
    >>> with Counter("127.0.0.1:14000", name="visits") as visits:
    ...     visits.increment()
    ...     lock = Lock(session=visits.session, name="deploy")
    ...     visits.getvalue()
    1

    Such a proxy can connect by itself, and has the methods of its object besides the methods below.
    The proxy that `Session.get` returns for one of your classes is not a `Proxy`.

    Threads may share a proxy. A forked process gets its own connection and session at its first
    call. `str()` and `repr()` name the object and its replicas, without a call.
    """

    __slots__ = ("_call",)

    def __init_subclass__(cls, **arguments: Any) -> None:
        """Make loops use the object's own order instead of indexes."""
        super().__init_subclass__(**arguments)
        if hasattr(cls, "__getitem__") and not hasattr(cls, "__iter__"):
            setattr(cls, "__iter__", iteration.iterate)  # noqa: B010 - hidden from type checkers
            setattr(cls, "__reversed__", iteration.iterate_backwards)  # noqa: B010 - the same

    def __init__(
        self,
        bootstrap: str = "",
        timeout: Duration = 60,
        name: str = "",
        session: Session | None = None,
        **arguments: Any,
    ) -> None:
        """Connect to the replicas of a cluster, or use an existing session.

        `bootstrap` may also be a domain name, such as `"counterdomain.com"`. Each time the proxy
        connects, it looks up the SRV records at `_concoord._tcp` of the domain, and the addresses
        of the domain if there are no such records. `"counterdomain.com?dns=127.0.0.1:5353"` names
        the DNS server to ask.

        Args:
            bootstrap: The addresses of replicas, such as `"10.0.0.1:14000, 10.0.0.2:14000"`.
                `"10.0.0.1:14000?key=/run/secrets/web"` also names the file with this program's
                token, as the variable `CONCOORD_KEY_FILE` does.
            timeout: The `Duration` after which a call without a reply raises `CallTimeoutError`. A
                call that waits for other clients, such as `acquire`, may take longer.
            name: The name of the object. The first call creates the object.
            session: A `Session` to borrow, in place of `bootstrap`. The locks of all proxies of a
                session are lost together.
            **arguments: The arguments of the object's constructor, as in
                `Semaphore(bootstrap, name="jobs", value=2)`. They create the object now, unless the
                object exists.

        Raises:
            UnreachableError: No replica answers.
            LimitError: The object exists with another limit than `arguments` give.
            ValueError: You have passed `session` with `bootstrap`, or with another `timeout`.
        """
        if bootstrap and session is not None:
            raise ValueError("give either bootstrap or session: a session is already connected")
        self._open_client(bootstrap, timeout, name, session, arguments)
        if arguments:
            # Create the object now, so that another limit raises `LimitError` here.
            class_identity.hosted(self._client).call(CREATE, **arguments)

    def _new_client(self, bootstrap: str, timeout: float, name: str) -> Client:
        return class_identity.connected_client(bootstrap, timeout, type(self), name)

    async def _awaited_result(self, sent: Any) -> Any:
        return sent

    def _call_through(self, client: Client, method: str, *args: Any) -> Any:
        catch_up(self)
        return class_identity.hosted(client).call(method, *args)

    def _use(self, client: Client) -> None:
        self._client = client
        # Bound once, so that a method calls Rust directly.
        self._call = tracing.calls_of(client, self._class)
        if class_identity.is_ambiguous(client.class_name):
            self._call = functools.partial(_call_hosted, client, self._class)

    def guarded_by(self, holder: Proxy, token: int | None = None) -> Self:
        """Return a proxy of the same object whose calls run only while a lock stays held.

        >>> from concoord.proxy import Counter, Lock
        >>> lock = db.get(Lock, "deploy")
        >>> with lock:
        ...     db.get(Counter, "deployments").guarded_by(lock).increment()

        Once the lock is released or lost, the calls of the new proxy raise `FenceError`. The
        replicas check the lock when they run a call, so a delayed call can't take effect.

        Args:
            holder: The proxy of a lock that this thread holds now.
            token: A fencing token of `holder`. The calls then run while that token is valid,
                whoever has got the token. An object of your own class needs this form.

        Returns:
            A new proxy, which borrows the session of this proxy.

        Raises:
            TypeError: `token` is missing, and `holder` is no lock.
        """
        check_token(token)
        guard = None
        if isinstance(holder, Proxy):
            guard = holder._client_and_token() if token is None else (holder._client, token)
        if guard is None:
            message = (
                f"guarded_by expects the proxy of a lock, not {type(holder).__name__}. A proxy of "
                "another object needs its fencing token as the second argument"
            ) + (", but the token is None" if token is None else "")
            raise TypeError(message)
        return self._guarded_copy(*guard)

    def _client_and_token(self) -> tuple[Client, int] | None:
        """Return the client and this thread's fencing token; `None` if this is not a lock."""
        return None

    def watch(self) -> Iterator[Any]:
        """Return an iterator over the changes of the object from now on, in order.

        >>> alice = concoord.proxy_for(Account)(session=db, name="alice")
        >>> changes = alice.watch()
        >>> alice.deposit(50)
        50
        >>> next(changes)
        ('deposit', (50,), {})

        The iterator waits for the next change. For a built-in object, the form of a change depends
        on the class. For your own classes, a change is a call that may have changed the object,
        even if the call has failed: `(method, args, kwargs)`. The arguments are empty, unless the
        method has `concoord.recorded` and the program has the right `--admin`. A transaction
        appears as the method `__concoordtransaction__`. Timers and hooks send nothing.

        Prefer `concoord.events`, because a watch adds entries to the cluster's log, and ends with
        its session. A session may have 1,000 watches.

        Raises:
            TypeError: The class sends no changes, as is the case for `Lock`.
            WatchLostError: The iterator has fallen behind by 16,384 changes or 4 MiB, or has
                otherwise missed changes. For your own classes, each attempt to remove the object
                raises this error, too.
        """
        client = class_identity.hosted(self._client)
        changes = _changes(client.called_by(next(_WATCHERS)), self._class)
        next(changes)
        return changes

    def batch(self) -> Batch:
        """Collect this thread's calls of the proxy in a `with` block, and send them together.

        >>> from concoord.proxy import Counter
        >>> clicks = db.get(Counter, "clicks")
        >>> with clicks.batch() as batch:
        ...     _ = clicks.increment_and_get()
        ...     _ = clicks.increment_and_get()
        >>> batch.results
        [1, 2]

        The calls run in order, and each call runs exactly once. The end of the block sends them. If
        calls raise exceptions, all calls still run, and the end of the block raises the first
        exception. A read-only call first runs the earlier calls, and returns its real result.

        `Session.batch` also takes calls of several objects. If the object's class has its own
        method `batch`, use `concoord.batch`.

        Returns:
            A context manager. After the block, its list `results` has the result or the exception
            of each call.
        """
        class_identity.settle(self)
        return Batch(self)

    def text(self) -> str:
        """Call `str()` on the object in the cluster, and return the result.

        >>> from concoord.proxy import Counter
        >>> db.get(Counter, "errors").text()
        'The counter value is 0'

        If the object's class has its own method `text`, use `concoord.text`.
        """
        text: str = finish(self._remote_text())
        return text

    def holders(self) -> list[Party]:
        """Return a `Party` for each holder of the object, in the order of their acquisitions.

        >>> from concoord.proxy import Lock
        >>> db.get(Lock, "deploy").holders()
        []

        If the object's class has its own method `holders`, use `concoord.holders`.
        """
        return parties(finish(self._described_holders()))

    def close(self) -> None:
        """Close the proxy. Its later calls raise `ClosedError`.

        >>> from concoord.proxy import Counter
        >>> visits = Counter("127.0.0.1:14000", name="visits")
        >>> visits.close()

        If the proxy has connected by itself, `close` ends its session, also for the proxies that
        borrow the session. The cluster releases all locks of the session at once.

        A borrowed session stays open, and calls that are under way continue. The proxy of a lock
        releases what this thread has acquired since the proxy was created.

        If the object's class has its own method `close`, use `concoord.close`.
        """
        finish(self._close_proxy())

    def __enter__(self) -> Self:
        """Return the proxy. The end of the `with` block closes it."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close the proxy."""
        Proxy.close(self)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the proxy without its connection. The copy connects for itself."""
        client = self._client
        arguments = client.bootstrap, client.timeout, client.name
        return _copied, (type(self), arguments, client.guard, client.creation)


def _call_hosted(client: Client, class_name: str, method: str, /, *args: Any, **kwargs: Any) -> Any:
    return tracing.calls_of(class_identity.hosted(client), class_name)(method, *args, **kwargs)


def _copied(cls: type[Proxy], arguments: tuple[Any, ...], guard: Any, creation: Any) -> Proxy:
    """Create the copy of a pickled proxy."""
    proxy = cls(*arguments)
    proxy._use(proxy._client.with_parts(guard, creation))
    return proxy


def check_class(cls: object) -> None:
    """Raise `TypeError` unless the argument of `proxy_for` is a class."""
    if not isinstance(cls, type):
        message = f"proxy_for takes a class, not {cls!r}"
        raise TypeError(message)


def parties(holders: list[dict[str, Any]]) -> list[Party]:
    """Convert the holders in the description of an object."""
    return [Party(**{**it, "since": it["since"] or math.nan}) for it in holders]


class WatchEndedError(WatchLostError, ObjectRemovedError):
    """The object has refused its removal, or was created again."""


def lost_by_removal(client: Client, class_name: str, error: ObjectRemovedError) -> ConcoordError:
    """Return why a watch has ended. An attempt to remove its object ends it, too."""
    with contextlib.suppress(ConcoordError), outside_of_block():
        class_name = class_name or client.default_class()
        if list(ObjectNames._exact(client, class_name, client.name)):  # noqa: SLF001 - private to users, not to this package
            return WatchEndedError("a removal has ended the watch, but the object exists")
    return error


def _changes(client: Client, class_name: str) -> Iterator[Any]:
    after: int = client.call(WATCH)
    try:
        # The watch has begun. From here on, closing this generator ends it.
        yield None
        while True:
            for step, changes in client.call(WATCH, after):
                after = step
                yield from changes
    except SessionExpiredError as error:
        raise WatchLostError(SESSION_ENDED) from error
    except ObjectRemovedError as error:
        raise lost_by_removal(client, class_name, error) from None
    finally:
        # When the program exits, its session ends, and the watch with it.
        if not sys.is_finalizing():
            with contextlib.suppress(ConcoordError), outside_of_block():
                client.call(WATCH, False)


class ProxyType(Protocol[T_co]):
    """The type of a proxy class from `concoord.proxy_for`, for annotations.

    >>> AccountProxy: concoord.ProxyType[Account] = concoord.proxy_for(Account)

    Call the class with the parameters of `Proxy` to create a proxy.
    """

    def __call__(
        self,
        bootstrap: str = "",
        timeout: Duration = 60,
        name: str = "",
        session: Session | None = None,
        **arguments: Any,
    ) -> T_co:
        """Connect to the replicas, as `Proxy` does."""
        ...


def proxy_for(cls: type[T]) -> ProxyType[T]:
    """Create a proxy class with the methods, signatures, docstrings and types of a class.

    >>> AccountProxy = concoord.proxy_for(Account)
    >>> with AccountProxy("127.0.0.1:14000", name="carol") as carol:
    ...     carol.deposit(50)
    50

    Unlike a result of `Session.get`, such a proxy can connect by itself, and has only the methods
    of the object, not its attributes. `with` and `concoord.close` close the proxy. A method that
    returns `self` does not give you the proxy back, so don't chain calls.

    For exact types, the command `concoord object` writes the source of such a class, with a stub.
    The written module imports none of your modules, so import the classes of results and exceptions
    yourself.

    Args:
        cls: One of your classes.

    Returns:
        A subclass of `Proxy`. Type checkers take its instances for instances of `cls`, and know the
        members of `Proxy` after `isinstance(proxy, Proxy)`.

    Raises:
        TypeError: `cls` is no class.
    """
    check_class(cls)
    # `pickle` looks for the class in the module that created it.
    module = sys._getframe(1).f_globals.get("__name__", "")  # noqa: SLF001
    proxy: ProxyType[T] = _proxy_class(cast("type", cls), module, functions_of(cls))
    return proxy


@functools.lru_cache(maxsize=1024)
def _proxy_class(cls: type, module: str, _functions: object) -> Any:
    class_identity.defining_name(cls)
    proxy = with_frozen_lookups(class_from(interface_of(cls), Proxy, module), cls)
    proxy._concoord_class = cls  # noqa: SLF001 - private to users, not to this package
    return proxy


def functions_of(cls: type) -> tuple[object, ...]:
    """Return the methods of a class, as a cache key that changes whenever one is replaced."""
    items = (item for base in cls.__mro__[:-1] for item in vars(base).items())
    return tuple(item for item in items if type(item[1]) in (FunctionType, staticmethod))


def connect(bootstrap: str, timeout: Duration = 60, *, cls: str = "", name: str = "") -> Any:
    """Connect to an object whose class you can't import. The replicas describe its methods.

    >>> with concoord.connect("127.0.0.1:14000", cls="shop.Account", name="dave") as dave:
    ...     dave.deposit(50)
    50

    Args:
        bootstrap: The addresses of the replicas, as `Proxy` takes them.
        timeout: The longest wait for the reply to a call, as a `Duration`.
        cls: The dotted name of the class, which may also be written in Rust. The default is the
            class of the cluster's default object.
        name: The name of the object.

    Returns:
        A `Proxy` with the methods of the class, and with its own session.

    Raises:
        UnreachableError: No replica answers.
    """
    check_type("cls", cls or "", str, "a name such as 'bank.Account'")
    check_type("name", name, str, "a str")
    # The client takes the name of the class from a proxy class.
    named = type("Proxy", (Proxy,), {"_class": cls}) if cls else None
    client = Client(*connection_arguments(bootstrap, timeout), named, name)
    try:
        described_class = class_from(parse_interface(client.interface()), Proxy, __name__)
    except (ValueError, SyntaxError) as error:
        client.close()
        message = f"no proxy can be made: the replicas sent an invalid interface: {error}"
        raise ConcoordError(message) from error
    except BaseException:
        client.close()
        raise
    proxy = described_class.__new__(described_class)
    client = client.object(described_class, name).with_class_name(client.class_name)
    proxy._own_session(client)  # noqa: SLF001 - it connected before its class was known
    return proxy


def close(proxy: object) -> None:
    """Do `Proxy.close`, even if the object's class has its own method `close`.

    >>> alice = concoord.proxy_for(Account)("127.0.0.1:14000", name="alice")
    >>> concoord.close(alice)
    """
    Proxy.close(_checked(proxy))


def text(proxy: object) -> str:
    """Return `str()` of a proxy's object, even if its class has its own method `text`.

    >>> from concoord.proxy import Counter
    >>> concoord.text(db.get(Counter, "errors"))
    'The counter value is 0'
    """
    return str(proxy) if isinstance(proxy, ObjectProxy) else Proxy.text(_checked(proxy))


def class_from(interface: Interface, base: type, module: str, *, is_awaited: bool = False) -> Any:
    """Create a class in `module` with the methods of `interface`. `base` makes the calls."""
    # Annotations stay strings, because their names may not exist here.
    style = Style(False, "Base", is_awaited)
    source = "from __future__ import annotations\n" + class_source(interface, style)
    names: dict[str, Any] = {"Base": base, "__name__": module}
    exec(compile(source, f"<proxy of {interface.name}>", "exec"), names)  # noqa: S102 - our source
    return names[class_name(interface)]


def argument_name(proxy: type, method: str, index: int) -> str | None:
    """Return the name of the argument at a position, for an error message."""
    cls = proxy._concoord_class if issubclass(proxy, BaseObjectProxy) else proxy  # noqa: SLF001
    code = getattr(getattr(cls, method, None), "__code__", None)
    if code is None or index + 1 >= code.co_argcount:
        return None
    name: str = code.co_varnames[index + 1]
    return name


def batch(proxy: object) -> Batch:
    """Do `Proxy.batch`, also for a result of `Session.get` or a class with a method `batch`.

    >>> alice = db.get(Account, "alice")
    >>> with concoord.batch(alice) as batch:
    ...     _ = alice.deposit(50)
    ...     _ = alice.withdraw(20)
    >>> batch.results
    [50, 30]
    """
    if isinstance(proxy, ObjectProxy):
        class_identity.settle(proxy)
        return Batch(proxy)
    return Proxy.batch(_checked(proxy))


def holders(proxy: object) -> list[Party]:
    """Do `Proxy.holders`, even if the object's class has its own method `holders`.

    >>> from concoord.proxy import Lock
    >>> concoord.holders(db.get(Lock, "deploy"))
    []
    """
    return Proxy.holders(_checked(proxy))


def _checked(proxy: object) -> Proxy:
    if not isinstance(proxy, Proxy):
        message = f"expected a proxy, not {type(proxy).__name__}"
        raise TypeError(message)
    return proxy


keep_old_name(__name__)
