"""Runs hosted classes in the process of a test, with the code of a worker and no replica."""

from __future__ import annotations

import dataclasses
import datetime
import functools
from typing import TYPE_CHECKING, Any, TypeVar, cast

from concoord import _findings
from concoord._argument_types import check_type
from concoord._block import OTHER_SESSION, Block, open_block, refuse_in_block
from concoord._concoord import decode
from concoord._duration import Duration, with_units
from concoord._host import waits as _waits
from concoord._host.code.classes import Classes, HostedClass
from concoord._host.runtime import determinism
from concoord._host.runtime import functions as other_objects
from concoord._host.runtime.callers import Caller
from concoord._host.runtime.copies import copy, detached
from concoord._host.state import pickling
from concoord._host.transactions import TransactionHost
from concoord._in_process import InProcess
from concoord._interface import CREATE, REMOVE, module_name, needed_by
from concoord._models.effort import call_budget
from concoord._records import check_argument
from concoord.exception import (
    BlockingReturn,
    ConflictError,
    FailedCall,
    FenceError,
    TooLargeError,
    TransactionError,
    UnblockingReturn,
)

if TYPE_CHECKING:
    from typing_extensions import Self

    from concoord._block import Placeholder
    from concoord._host.host import Step
    from concoord._host.waits import Key

T = TypeVar("T")

Guard = tuple["Key", int]
"""An object, and its fencing token."""

TRANSACTION_CALLS_MAX = 1000
"""The limit that replicas have."""


class LocalObjects:
    """Objects for unit tests. They need no cluster, and a debugger can step into their methods.

    >>> objects = LocalObjects(Account)
    >>> objects.get(Account, "alice").transfer("bob", 5)
    >>> objects.advance(days=1)

    Atomic methods, `concoord.get`, timers, `concoord.log_time` and `guarded_by` work as on a
    replica. `time.time` and random numbers are those of the test, and no call can wait.
    """

    caller = Caller()
    """The client that makes the next calls. Set it to act as another one."""

    def __init__(self, *classes: type) -> None:
        """Host these classes, and those that they need."""
        for cls in classes:
            check_type("each of classes", cls, type, "a class")
        classes = (*classes, *needed_by(classes))
        self._names = {cls: f"{module_name(cls)}.{cls.__qualname__}" for cls in classes}
        self._step = self._clock_ms = 0
        self._running: Any = None
        hosted = Classes({name: HostedClass(name, cls) for cls, name in self._names.items()})
        _findings.report(hosted.warnings())
        with _Isolated(None):
            self._host = TransactionHost(hosted, cast("Any", _EmptyStore()))
        self._host.first_token = lambda: self._step
        self._host.running_caller = lambda: self._running
        self._failures: list[BaseException] = []
        self._host.on_failure = self._failures.append
        self._published: dict[Key, list[bytes]] = {}

    def get(self, cls: type[T], /, name: str = "", **arguments: Any) -> T:
        """Return a proxy of an object. With arguments, create it now unless it exists."""
        key = self._key(cls, name)
        if arguments:
            self._call(key, None, CREATE, **arguments)
        return cast("T", _Proxy(self, cls, key))

    def names(self, cls: type, prefix: str = "", after: str | None = None) -> list[str]:
        """Return the names of the objects of a class in order, as `Session.objects` does."""
        refuse_in_block("a search for objects")
        check_type("prefix", prefix, str, "a str")
        check_type("after", after, str | None, "a str")
        class_name, _ = self._key(cls, "")
        with _Isolated(self._host):
            return self._host.names(class_name, after, self._host.count(class_name), prefix)

    def exists(self, cls: type, name: str = "") -> bool:
        """Return whether an object exists."""
        refuse_in_block("concoord.exists")
        with _Isolated(self._host):
            return self._host.exists(*self._key(cls, name))

    def remove(self, cls: type, name: str = "") -> bool:
        """Remove an object with its timers, as a client does. Return whether it existed.

        Then raise an exception of `__concoord_removing__`. In a transaction, `advance` does that.
        """
        earlier = len(self._failures)
        existed = cast("bool", self._call(self._key(cls, name), None, REMOVE))
        if len(self._failures) > earlier:
            raise self._failures.pop()
        return existed

    def emitted(self, cls: type, name: str = "") -> list[Any]:
        """Return the values of all events that an object has published with `concoord.emit`."""
        key = self._key(cls, name)
        for event in self._host.outbox.take(True):
            self._published.setdefault(event.key, []).append(event.value)
        return [decode(value) for value in self._published.get(key, [])]

    def transaction(self) -> Block:
        """Run the calls of a `with` block all or not at all, as `Session.transaction` does."""
        return _Transaction(self)

    def advance(self, seconds: Duration = 0, **units: float) -> None:
        """Let time pass, and fire each timer when it is due. `units` are those of `timedelta`.

        Then raise the first exception of a timer or hook, if there was one. A replica only logs it.
        """
        passed = with_units(seconds, units)
        if passed < datetime.timedelta():
            message = "time can't go back"
            raise ValueError(message)
        end_ms = self._clock_ms + passed // datetime.timedelta(milliseconds=1)
        with _Isolated(self._host):
            due = self._host.wake_at()
            while due is not None and due <= end_ms:
                self._clock_ms = max(self._clock_ms, due)
                self._begin(None, "")
                self._host.wake()
                due = self._host.wake_at()
                # A timer that sets itself again at once must let time pass.
                due = due if due is None else max(due, self._clock_ms + 1)
        self._clock_ms = end_ms
        self._raise_failure()

    def end_session(self) -> None:
        """End the session of `caller`: release its locks, and make its `call_when_lost` calls.

        Then raise the first exception of a timer or hook, as `advance` does.
        """
        with _Isolated(self._host):
            self._begin(None, "")
            self._host.end_session(self.caller.session)
            self._host.take_ended()
        self._raise_failure()

    def _raise_failure(self) -> None:
        if self._failures:
            first = self._failures[0]
            self._failures.clear()
            raise first

    def _key(self, cls: type, name: str) -> Key:
        check_type("cls", cls, type, "a class")
        check_type("name", name, str, "a str")
        if cls not in self._names:
            message = f"{cls.__name__} is not among the classes of LocalObjects(...)"
            raise TypeError(message)
        return self._names[cls], name

    def _begin(self, key: Key | None, method: str, *guards: Guard | None) -> Step:
        self._step += 1
        step: Step = (self.caller.session, self._step, 0, method, key)
        self._host.begin(self._step, 0, self._clock_ms, False)
        for guard in filter(None, guards):
            self._host.settle(*guard[0])
        self._host.begin_step(step)
        return step

    def _call(
        self, key: Key, guard: Guard | None, method: str, /, *args: Any, **kwargs: Any
    ) -> Any:
        args, kwargs = copy((args, kwargs))
        if open_block() is None:
            call_budget.steps = 0
        # Pickle visits each part.
        pickling.dumps((args, kwargs), reducer_override=_check)
        if (block := open_block()) is not None:
            return block.join((self, key, guard), method, args, kwargs)
        with _Isolated(self._host):
            self._begin(key, method, guard)
            try:
                result = self._execute(key, guard, method, args, kwargs)
                self._host.outbox.end_call(True)
                return result
            finally:
                self._host.outbox.end_call(False)
                self._host.take_ended()

    def _execute(self, key: Key, guard: Guard | None, method: str, args: Any, kwargs: Any) -> Any:
        host = self._host
        self._running = dataclasses.astuple(self.caller)
        try:
            if guard is not None and not host.guards(*guard[0], guard[1]):
                (class_name, name), token = guard
                message = f"{class_name} {name!r} is no longer held with fencing token {token}"
                raise FenceError(message)
            if method == REMOVE:
                return host.remove(*key)
            function = (host.creator if method == CREATE else host.method)(*key, method)
            if function is None:
                message = f"{key[0]} has no public method '{method}'"
                raise AttributeError(message)
            return copy(function(*args, **kwargs))
        except UnblockingReturn as error:
            return copy(error.returnvalue)
        except BlockingReturn:
            message = f"{key[0]}.{method} would wait: test that with concoord.testing.Cluster"
            raise RuntimeError(message) from None
        finally:
            self._running = None

    def _run_together(self, calls: list[tuple[Key, Guard | None, str, Any, Any]]) -> list[Any]:
        host = self._host
        results: list[Any] = []
        with _Isolated(host):
            step = self._begin(None, "", *(guard for _, guard, *_ in calls))
            host.begin_transaction([key for key, *_ in calls])
            try:
                for key, guard, method, args, kwargs in calls:
                    host.begin_part((*step[:3], method, key))
                    results.append(
                        _checked(method, self._execute(key, guard, method, args, kwargs))
                    )
            except Exception as error:
                # Its arguments must not follow the undo.
                copied = detached(error).with_traceback(error.__traceback__)
                raise FailedCall(len(results), copied) from None
            finally:
                host.end_transaction(len(results) == len(calls))
                host.outbox.end_call(len(results) == len(calls))
                host.take_ended()
        return results


def _checked(method: str, result: Any) -> Any:
    """Return the result of a call in a transaction, unless that is a condition that has failed."""
    if method == "compare_and_set" and result is False:
        message = "compare_and_set has not found the expected value"
        raise ConflictError(message)
    return result


class _Transaction(Block):
    """A transaction of `LocalObjects`."""

    def __init__(self, objects: LocalObjects) -> None:
        super().__init__()
        self._objects = objects

    def __enter__(self) -> Self:
        super().__enter__()
        call_budget.steps = 0
        return self

    def join(self, callee: Any, method: str, args: Any, kwargs: Any) -> Placeholder:
        if not isinstance(callee, tuple) or callee[0] is not self._objects:
            raise TransactionError(OTHER_SESSION)
        if len(self._calls) == TRANSACTION_CALLS_MAX:
            message = f"a transaction may have at most {TRANSACTION_CALLS_MAX} calls"
            raise TooLargeError(message)
        return self._add((*callee[1:], method, args, kwargs), callee[1], method)

    def _run(self, calls: list[Any]) -> Any:
        return self._objects._run_together(calls)  # noqa: SLF001 - of this module


def _check(part: Any) -> Any:
    check_argument(part)
    return NotImplemented


class _Proxy(InProcess):
    """An object of `LocalObjects`."""

    __slots__ = ("__weakref__", "_call", "_class", "_key", "_objects")

    def __init__(
        self, objects: LocalObjects, cls: type, key: Key, guard: Guard | None = None
    ) -> None:
        self._objects, self._class, self._key = objects, cls, key
        self._call = functools.partial(objects._call, key, guard)  # noqa: SLF001 - of this module

    def _guarded_by(self, holder: _Proxy, token: int | None = None) -> _Proxy:
        if not isinstance(token, int):
            message = f"guarded_by needs a fencing token, as an int, but the token is {token!r}"
            raise TypeError(message)
        return _Proxy(self._objects, self._class, self._key, (holder._key, token))

    def _concoord_exists(self) -> bool:
        return self._objects.exists(self._class, self._key[1])

    def _concoord_remove(self) -> bool:
        return cast("bool", self._call(REMOVE))

    def __getattr__(self, method: str) -> Any:
        if method.startswith("_") or not callable(getattr(self._class, method, None)):
            if method == "guarded_by":
                return self._guarded_by
            message = f"{self._class.__name__} has no public method '{method}'"
            raise AttributeError(message)
        return functools.partial(self._call, method)

    def __len__(self) -> Any:
        return self._call("__len__")

    def __contains__(self, item: object) -> Any:
        return self._call("__contains__", item)

    def __getitem__(self, key: object) -> Any:
        return self._call("__getitem__", key)

    def __bool__(self) -> bool:
        return True


class _EmptyStore:
    """There are no checkpoints, so all objects stay in memory."""

    cache_limit = 0, False

    def reset(self) -> None:
        pass

    def get(self, _table: str, keys: list[bytes]) -> list[None]:
        return [None] * len(keys)

    def keys(self, *_: object) -> list[bytes]:
        return []


class _Isolated:
    """Lets the functions of `concoord` use these objects, in a `with` block."""

    def __init__(self, host: TransactionHost | None) -> None:
        self._host = host
        self._before = other_objects.set_objects(host), _waits.current()

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        if self._host is not None:
            self._host.begin_read(0)  # leaves the current object
        determinism.end()
        other_objects.set_objects(self._before[0])
        _waits.set_current(self._before[1])
