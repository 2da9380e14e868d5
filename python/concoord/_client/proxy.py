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
from concoord._client.batch import Batch
from concoord._client.blocking import finish
from concoord._client.example_proxies import with_truth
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

    from typing_extensions import Self

    from concoord._base.interface import Interface

WATCH = "__concoordwatch__"
SESSION_ENDED = "the session ended, so changes were missed: read the object and watch it again"
_WATCHERS = itertools.count(1)
"""Caller numbers of watches. Each watch has its own, so that it is independent of the others."""

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class Party(NamedTuple):
    """A holder of an object.

    The client itself reports its host, process and program.
    """

    host: str
    process: int
    program: str
    address: str | None
    """The address from which the client is connected, as the replicas see it."""
    session: int
    since: float
    """When it acquired the object: seconds since 1970, by the clock of the replicas.

    It is `math.nan` if a lock of `concoord.threadingobject` was acquired in cluster version 1.
    """


class Proxy(BaseProxy):
    """A proxy of a replicated object. Its methods are called on the replicas.

    Threads may share a proxy. A forked process gets its own connection and session at its first
    call. `str()` and `repr()` name the object and its replicas, without a call. `text()` calls
    `str()` on the object.
    """

    __slots__ = ("_call",)

    def __init_subclass__(cls, **arguments: Any) -> None:
        """Add an `__iter__`, so that loops use the object's own order instead of indexes."""
        super().__init_subclass__(**arguments)
        if hasattr(cls, "__getitem__") and not hasattr(cls, "__iter__"):
            setattr(cls, "__iter__", iteration.iterate)  # noqa: B010 - hidden from type checkers

    def __init__(
        self,
        bootstrap: str = "",
        timeout: Duration = 60,
        name: str = "",
        session: Session | None = None,
        **arguments: Any,
    ) -> None:
        """Connect to the replicas at `bootstrap`, such as `"10.0.0.1:14000, 10.0.0.2:14000"`.

        `bootstrap` may also be a domain name, such as `"counterdomain.com"`. Each time the proxy
        connects, it looks up the SRV records at `_concoord._tcp` of the domain, and the addresses
        of the domain if there are none. `"counterdomain.com?dns=127.0.0.1:5353"` names the DNS
        server to ask. `"10.0.0.1:14000?key=/run/secrets/web"` names the file with this program's
        token, as does the variable `CONCOORD_KEY_FILE`.

        A call that gets no reply within `timeout` raises `CallTimeoutError`. A call that
        waits for other clients, such as `acquire`, may take longer. `name` is the name of the
        object. The first call creates the object. With `session` instead of `bootstrap`, the proxy
        borrows the session of another proxy or a `Session`. The locks of both are then lost
        together.

        Further arguments go to the object's constructor, as in `Semaphore(bootstrap, name="jobs",
        value=2)`. They create the object if it does not exist. If it exists with another limit,
        this raises `LimitError`.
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
        return class_identity.hosted(client).call(method, *args)

    def _use(self, client: Client) -> None:
        self._client = client
        # Bound once, so that a method calls Rust directly.
        self._call = tracing.calls_of(client, self._class)
        if class_identity.is_ambiguous(client.class_name):
            self._call = functools.partial(_call_hosted, client, self._class)

    def guarded_by(self, holder: Proxy, token: int | None = None) -> Self:
        """Return a proxy of the same object whose calls run only while `holder` stays held.

        This thread must hold `holder` now. Once `holder` is released or lost, the calls raise
        `FenceError`. The replicas check this when they run a call, so a delayed call can't take
        effect. The new proxy borrows the session of this one.

        With `token`, the calls run while that fencing token of `holder` is valid, whoever has got
        it. An object of your own class needs this form.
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
        """Return an iterator over the changes that the object sends from now on, in order.

        The iterator waits for the next change. What a change looks like depends on the class of the
        object. For your own classes, it is the call that may have changed the object: `(method,
        args, kwargs)`; timers and hooks send nothing. The iterator raises `WatchLostError` if
        changes were missed. Raises `TypeError` for a class that sends no changes, such as `Lock`.
        """
        client = class_identity.hosted(self._client)
        changes = _changes(client.called_by(next(_WATCHERS)), self._class)
        next(changes)
        return changes

    def batch(self) -> Batch:
        """Collect the calls that this thread makes in a `with` block, and send them together.

        >>> with counter.batch() as batch:
        ...     counter.increment()
        ...     counter.getvalue()
        >>> batch.results
        [None, 1]

        If the object's class has its own method `batch`, use `concoord.batch(proxy)` instead.
        """
        class_identity.settle(self)
        return Batch(self)

    def text(self) -> str:
        """Call `str()` on the replicated object, and return the result.

        If the object's class has its own method `text`, use `concoord.text(proxy)` instead.
        """
        text: str = finish(self._remote_text())
        return text

    def holders(self) -> list[Party]:
        """Return the holders of the object, in the order in which they acquired it.

        If the object's class has its own method `holders`, use `concoord.holders(proxy)` instead.
        """
        return parties(finish(self._described_holders()))

    def close(self) -> None:
        """Close the proxy. Its later calls raise `ClosedError`.

        If the proxy has connected by itself, this ends its session, also for proxies that borrow
        it. The cluster releases all locks of the session at once.

        A borrowed session stays open, and calls that are under way continue. The proxy of a lock
        releases what this thread has acquired since the proxy was created.

        If the object's class has its own method `close`, use `concoord.close(proxy)` instead.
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
    """The type of a proxy class. Calling the class connects to the replicas."""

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
    """Create a proxy class with the methods, signatures, docstrings and types of `cls`.

    Use the proxy like an object of the class. `with` and `concoord.close` close it. Type checkers
    take it for such an object, and know the members of `Proxy` after `isinstance(proxy, Proxy)`.
    """
    check_class(cls)
    # `pickle` looks for the class in the module that created it.
    module = sys._getframe(1).f_globals.get("__name__", "")  # noqa: SLF001
    proxy: ProxyType[T] = _proxy_class(cast("type", cls), module, functions_of(cls))
    return proxy


@functools.lru_cache(maxsize=1024)
def _proxy_class(cls: type, module: str, _functions: object) -> Any:
    class_identity.defining_name(cls)
    proxy = class_from(interface_of(cls), Proxy, module)
    proxy._concoord_class = cls  # noqa: SLF001 - private to users, not to this package
    with_truth(proxy, cls)
    return proxy


def functions_of(cls: type) -> tuple[object, ...]:
    """Return the methods of a class, as a cache key that changes whenever one is replaced."""
    items = (item for base in cls.__mro__[:-1] for item in vars(base).items())
    return tuple(item for item in items if type(item[1]) in (FunctionType, staticmethod))


def connect(bootstrap: str, timeout: Duration = 60, *, cls: str = "", name: str = "") -> Any:
    """Connect to an object without its class. The replicas describe its methods.

    `cls` is the dotted name of the class, which may also be written in Rust. The default is the
    class of the cluster's default object. `name` is the name of the object.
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
    proxy._own_session(client)  # noqa: SLF001 - it connected before its class was known
    return proxy


def close(proxy: object) -> None:
    """Close a proxy, even if its object has its own method `close`."""
    Proxy.close(_checked(proxy))


def text(proxy: object) -> str:
    """Call `str()` on the object of a proxy, even if its class has its own method `text`."""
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
    """Collect the calls of a proxy, even if its object has its own method `batch`."""
    if isinstance(proxy, ObjectProxy):
        class_identity.settle(proxy)
        return Batch(proxy)
    return Proxy.batch(_checked(proxy))


def holders(proxy: object) -> list[Party]:
    """Return the holders of a proxy's object, even if its class has its own method `holders`."""
    return Proxy.holders(_checked(proxy))


def _checked(proxy: object) -> Proxy:
    if not isinstance(proxy, Proxy):
        message = f"expected a proxy, not {type(proxy).__name__}"
        raise TypeError(message)
    return proxy


keep_old_name(__name__)
