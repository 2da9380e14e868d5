"""The classes from which the proxies for asyncio are derived, and how they call objects."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import time
from typing import TYPE_CHECKING, Any, ClassVar

from concoord._base.argument_types import check_callable, wrong_type
from concoord._base.block import open_block, outside_of_block, refuse_in_block
from concoord._base.duration import Duration, to_seconds
from concoord._base.old_names import keep_old_name
from concoord._client import class_identity, tracing
from concoord._client.base_holder import HOLDER_SLOTS, BaseHolder
from concoord._client.base_proxy import BaseProxy, check_token
from concoord._client.loop_calls import call, callers, task_caller
from concoord._client.proxy import SESSION_ENDED, WATCH, lost_by_removal, parties
from concoord._concoord import Client
from concoord.exception import (
    ConcoordError,
    LockLost,
    ObjectRemovedError,
    SessionExpiredError,
    WatchLostError,
)

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Generator
    from typing import Self

    from concoord._client.builtin_objects import Roles
    from concoord._client.proxy import Party
    from concoord._client.session import Session


class Watch:
    """The result of `aio.Proxy.watch`: the changes of an object, for `async for`.

    >>> async def main():
    ...     alice = concoord.aio.proxy_for(Account)(session=db, name="alice")
    ...     changes = await alice.watch()
    ...     await alice.deposit(50)
    ...     print(await anext(changes))
    ...     await changes.aclose()
    >>> asyncio.run(main())
    ('deposit', (50,), {})

    Await the watch itself to wait until it has begun.
    """

    __slots__ = ("_changes", "_end", "begun")

    def __init__(self, client: Client, class_name: str = "") -> None:
        """Start the watch in the running event loop."""
        refuse_in_block("a watch")
        watcher = next(callers)
        self.begun: asyncio.Task[int] = asyncio.create_task(call(client, WATCH, (), {}, watcher))
        self._changes = _changes(client, class_name, watcher, self.begun)
        # `_changes` ends the watch in its `finally` block, which does not run if it was never
        # started.
        self._end: Callable[[], Any] | None = lambda: call(client, WATCH, (False,), {}, watcher)

    def __await__(self) -> Generator[Any, None, Self]:
        """Wait until the watch has begun."""
        yield from asyncio.shield(self.begun).__await__()
        return self

    def __aiter__(self) -> Self:
        """Return the iterator over the changes."""
        return self

    async def __anext__(self) -> Any:
        """Wait for the next change, and return it."""
        self._end = None
        return await anext(self._changes)

    async def aclose(self) -> None:
        """End the watch."""
        await self._changes.aclose()
        end, self._end = self._end, None
        if end is not None:
            with contextlib.suppress(ConcoordError), outside_of_block():
                await asyncio.shield(self.begun)
                await end()


async def _changes(
    client: Client, class_name: str, watcher: int, begun: asyncio.Task[int]
) -> AsyncGenerator[Any, None]:
    after = await asyncio.shield(begun)
    try:
        while True:
            for step, changes in await call(client, WATCH, (after,), {}, watcher):
                after = step
                for change in changes:
                    yield change
    except SessionExpiredError as error:
        raise WatchLostError(SESSION_ENDED) from error
    except ObjectRemovedError as error:
        raise await asyncio.to_thread(lost_by_removal, client, class_name, error) from None
    finally:
        with contextlib.suppress(ConcoordError), outside_of_block():
            await call(client, WATCH, (False,), {}, watcher)


class Proxy(BaseProxy):
    """The base class of the proxies in `concoord.aio`. Await each method of the object.

    >>> from concoord.aio import Counter
    >>> async def main():
    ...     async with Counter("127.0.0.1:14000", name="awaited visits") as visits:
    ...         await visits.increment()
    ...         return await visits.getvalue()
    >>> asyncio.run(main())
    1
    """

    __slots__ = ("_starting_watch",)

    def __init__(
        self,
        bootstrap: str = "",
        timeout: Duration = 60,
        name: str = "",
        session: Session | Proxy | None = None,
        **arguments: Any,
    ) -> None:
        """Take the parameters of `Proxy`, but make no call yet.

        The first call connects to the replicas, and creates the object with `arguments` unless the
        object exists. If the object exists with another limit, that call raises `LimitError`.
        `session` may also be another proxy of `concoord.aio`, whose session this proxy borrows.
        """
        self._open_client(bootstrap, timeout, name, session, arguments)

    def _use(self, client: Client) -> None:
        self._client = client
        # The task that starts the latest watch. `None` once that watch is known to have begun.
        self._starting_watch: asyncio.Task[int] | None = None

    async def _awaited_result(self, sent: Any) -> Any:
        return await sent

    def _call_through(self, client: Client, method: str, *args: Any) -> Any:
        return call(client, method, args, {})

    async def _close_client(self) -> None:
        await asyncio.get_running_loop().run_in_executor(None, self._client.close)

    def _call(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        # Inside a transaction, add the call now rather than in a coroutine. Otherwise the call
        # would be lost if the program does not await it.
        if (block := open_block()) is not None:
            if self._starting_watch is not None:
                block._starting_watches.add(self._starting_watch)  # noqa: SLF001 - private to users, not to this package
            return block.join_awaited(class_identity.hosted(self._client), method, args, kwargs)
        if tracing.is_on():
            send = functools.partial(self._send, method, args, kwargs)
            return tracing.awaited(self._client, self._class, method, send)
        return self._send(method, args, kwargs)

    def _send(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        if self._starting_watch is not None:
            return self._call_watched(self._starting_watch, method, args, kwargs)
        if class_identity.is_ambiguous(self._class):
            return self._call_hosted(method, args, kwargs)
        return call(self._client, method, args, kwargs)

    async def _call_hosted(self, method: str, args: Any, kwargs: dict[str, Any]) -> Any:
        self._client = await class_identity.resolved(self._client, is_awaited=True)
        return await call(self._client, method, args, kwargs)

    async def _call_watched(
        self,
        begun: asyncio.Task[int],
        method: str,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> Any:
        """Wait until the watch has begun or failed, and then make the call."""
        await asyncio.wait([begun])
        if self._starting_watch is begun:
            self._starting_watch = None
        return await call(self._client, method, args, kwargs)

    def guarded_by(self, holder: Proxy, token: int | None = None) -> Self:
        """Return a proxy whose calls run only while this asyncio task still holds a lock.

        The parameters are those of `Proxy.guarded_by`.
        """
        check_token(token)
        if not isinstance(getattr(holder, "_client", None), Client):
            raise wrong_type("holder", holder, "a proxy")
        if token is None:
            if not isinstance(holder, Holder):
                message = (
                    f"guarded_by needs the fencing token of this {type(holder).__name__}, but the "
                    "token is None"
                )
                raise TypeError(message)
            token = holder.token
        return self._guarded_copy(holder._client, token)

    def watch(self) -> Watch:
        """Return an `aio.Watch` with the changes of the object from now on, in order.

        `await proxy.watch()` returns once the watch has begun, so a copy of the object that you
        read afterwards misses no change. Without `await`, the watch begins before any later call of
        this proxy. The changes and the errors are those of `Proxy.watch`.
        """
        watch = Watch(self._client, self._class)
        self._starting_watch = watch.begun
        return watch

    @property
    def state(self) -> str:
        """The state of the session, as in `Session.state`."""
        return self.session.state

    async def text(self) -> str:
        """Call `str()` on the replicated object, and return the result."""
        text: str = await self._remote_text()
        return text

    async def holders(self) -> list[Party]:
        """Return the holders of the object, in the order in which they acquired it."""
        return parties(await self._described_holders())

    async def close(self) -> None:
        """Close the proxy, as `Proxy.close` does. A borrowed session stays open."""
        await self._close_proxy()

    async def __aenter__(self) -> Self:
        """Return the proxy. The end of the `async with` block closes it."""
        return self

    async def __aexit__(self, *_: object) -> None:
        """Close the proxy."""
        await self.close()

    def __bool__(self) -> bool:
        """Return True: Python can't await a truth value."""
        return True

    # Python can't await these. If the first two were missing, `in` and `for` would call
    # `__getitem__` instead, and never end. The others are only for type checkers.
    __contains__ = None
    __iter__ = None
    __enter__: None
    __len__: None


class Holder(BaseHolder, Proxy):
    """The proxy of a lock or a similar object that asyncio tasks acquire and release.

    >>> from concoord.aio import Lock
    >>> async def main():
    ...     lock = Lock(session=db, name="deploy")
    ...     async with lock as token:
    ...         return token == lock.token
    >>> asyncio.run(main())
    True

    If a task loses its lock, the task gets `LockLost` at its next call of the proxy, and at the end
    of its `async with` block. If a condition's `wait` is cancelled, the task no longer holds the
    lock.
    """

    __slots__ = HOLDER_SLOTS

    _roles: ClassVar[Roles]

    def _of_caller(self, client: Client) -> Client:
        return client.called_by(task_caller())

    async def _release_held(self, client: Client) -> None:
        method = self._of_caller(client).release_method()
        # Release without the proxy's guard, whose token may belong to another acquisition.
        await call(
            client.with_parts(None, client.creation) if client.guard else client, method, (), {}
        )

    async def _call(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        result = await call(self._client, method, args, kwargs)
        if method in self._roles.release_methods:
            return _is_acquired(result)
        if token_method := self._roles.token_methods.get(method):
            # The lock has a new token. Fetch it now: the property `token` can't await a call.
            self._of_caller(self._client).know_token(await call(self._client, token_method, (), {}))
        return result

    async def __aenter__(self) -> int:  # type: ignore[override]
        """Acquire. Return the fencing token."""
        token: int = await call(self._client, next(iter(self._roles.release_methods)), (), {})
        if not _is_acquired(token):
            message = "not acquired: another client reinitialized the object (__concoordinit__)"
            raise RuntimeError(message)
        return token

    async def __aexit__(self, kind: object = None, *_: object) -> None:
        """Release the lock. Raise `LockLost` if it was lost during the block."""
        try:
            await self._release_held(self._client)
        except LockLost as lost:
            # If the task itself caused the loss, the exception that ends the block is more useful.
            if kind is None or not lost.is_own:
                raise


def _is_acquired(result: Any) -> bool:
    """Return whether a call that acquires succeeded: it then returned a token."""
    return result is not None and result is not False


class ConditionHolder(Holder):
    """A proxy of a condition."""

    __slots__ = ()

    async def wait_for(self, predicate: Callable[[], Any], timeout: Duration | None = None) -> Any:
        """Wait until `predicate()` is true, for at most `timeout` seconds. Return its last result.

        The predicate runs in this process. The task must hold the lock, as for `wait`, and holds it
        whenever the predicate runs.
        """
        check_callable("predicate", predicate)
        end = None if timeout is None else time.monotonic() + to_seconds("timeout", timeout)
        while not (result := predicate()):
            remaining = None if end is None else end - time.monotonic()
            if remaining is not None and remaining <= 0:
                break
            await self._call("wait", remaining)
        return result


keep_old_name(__name__)
