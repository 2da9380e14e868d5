"""Runs hosted classes in the process of a test, with the driver of a worker and no replica."""

from __future__ import annotations

import collections
import contextlib
import datetime
import functools
import importlib
import weakref
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypeVar, cast, overload

from concoord._base import program_warnings, rules
from concoord._base.argument_types import check_type
from concoord._base.batch_block import BatchBlock
from concoord._base.block import TransactionBlock, open_block, outside_of_block, refuse_in_block
from concoord._base.duration import Duration, with_units
from concoord._base.index import AN_INDEX, AN_INDEX_OR_CLASS, Index
from concoord._base.interface import (
    CREATE,
    EDIT,
    ERASE,
    FIND,
    REMOVE,
    is_declared_explicit,
    module_name,
    needed_by,
)
from concoord._base.no_fork import one_local_step
from concoord._base.reads import is_read
from concoord._base.search import Search, only_name
from concoord._client.base_holder import BaseHolder
from concoord._client.blocking import finish
from concoord._client.search_pages import Pages
from concoord._concoord import TRANSACTION_CALLS_MAX, LocalDriver, decode
from concoord._host import findings
from concoord._host.arguments import Arguments, fit_local
from concoord._host.code import inherited_indexes
from concoord._host.code.classes import Classes, HostedClass
from concoord._host.code.fingerprint import KnownModules, with_own_imports
from concoord._host.host import Host
from concoord._host.runtime import scope
from concoord._host.runtime.callers import Caller
from concoord._host.runtime.copies import copy, detached
from concoord._host.state import pickling, sentinels
from concoord._values import caller_warnings, forwarding, frozen
from concoord._values.effort import call_budget
from concoord._values.forwarding import NOT_GIVEN
from concoord._values.in_process import InProcess
from concoord._values.iterators import as_argument
from concoord._values.kinds import adapter_of, check_argument
from concoord._values.marks import Mark
from concoord._values.module_classes import classes_in
from concoord._values.own_copies import OwnCopy
from concoord.exception import (
    BlockingReturn,
    ConflictError,
    FailedCall,
    FenceError,
    TooLargeError,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence
    from types import ModuleType
    from typing import Self

    from typing_extensions import Unpack

    from concoord._base.batch_block import Outcome
    from concoord._base.block import Placeholder
    from concoord._base.index import IndexOf
    from concoord._base.search import (
        FieldsRow,
        FindFieldsOptions,
        FindOptions,
        Row,
        Where,
    )
    from concoord._values.forwarding import ObjectName

T = TypeVar("T")


class Key(NamedTuple):
    """Names an object."""

    class_name: str
    name: str


class Guard(NamedTuple):
    """An object, and its fencing token."""

    key: Key
    token: int


class Call(NamedTuple):
    """A call of a step."""

    key: Key
    method: str
    guard: Guard | None
    arguments: Arguments


class LocalStep:
    """One step for the driver, with Python values where a replica would pass encoded bytes.

    The driver's `local_driver.rs` calls its methods.
    """

    def __init__(self, number: int, clock_ms: int, caller: Caller, calls: list[Call]) -> None:
        """Describe a step that has not run."""
        self.number = number
        self.clock_ms = clock_ms
        self.caller = caller
        self._calls = calls
        self.results: list[Any] = []
        self.error: BaseException | None = None
        self.copied_error: Any = None
        """A copy of the error, taken before a transaction is undone."""
        self.warnings: dict[str, str] = {}
        self.caller_warnings: list[str] = []
        self.events: dict[Key, list[bytes]] = {}
        self.erased_children: list[Key] = []

    @property
    def _call(self) -> Call:
        return self._calls[len(self.results)]

    def arguments(self) -> Arguments:
        """Return the arguments of the running call."""
        return self._call.arguments

    def returned(self, value: Any) -> None:
        """End the running call with a result."""
        self.results.append(Mark.ITSELF if type(value) is OwnCopy else copy(value))

    def raised(self, error: BaseException) -> None:
        """End the running call with an exception."""
        if isinstance(error, BlockingReturn):
            method = f"{self._call.key.class_name}.{self._call.method}"
            error = RuntimeError(f"{method} would wait: test that with concoord.testing.Cluster")
        self.error, self.copied_error = error, detached(error)

    def fenced(self) -> None:
        """End the running call with `FenceError`, because its fencing token is no longer valid."""
        (class_name, name), token = cast("Guard", self._call.guard)
        self.raised(
            FenceError(f"{class_name} {name!r} is no longer held with fencing token {token}")
        )

    def warn(self, reason: BaseException) -> None:
        """Note that a cluster could not send the arguments or the result of the running call."""
        method = f"{self._call.key.class_name}.{self._call.method}"
        self.warnings[method] = f"a call of {method} would fail in a cluster: {reason}"

    def warn_caller(self, warnings: list[str]) -> None:
        """Note the warnings that a cluster's reply to the running call would contain."""
        self.caller_warnings += warnings

    def erased(self, class_name: str, name: str) -> None:
        """Note a child that the step has erased with its parent."""
        self.erased_children.append(Key(class_name, name))

    def emitted(self, class_name: str, name: str, value: bytes) -> None:
        """Note an event that the step has published."""
        self.events.setdefault(Key(class_name, name), []).append(value)


class LocalObjects:
    """Runs your objects in the process of a unit test, where a debugger can step into methods.

    >>> db = LocalObjects(shop)
    >>> db.get(Account, "alice").deposit(50)
    50
    >>> db.emitted(Account, "alice")
    [{'deposited': 50}]
    >>> db.names(Account), db.exists(Account, "bob")
    (['alice'], False)
    >>> db.advance(days=1)
    >>> db.end_session()
    >>> db.remove(Account, "alice")
    True

    Searches, transactions and batches are written as with a `Session`:

    >>> with db.batch():
    ...     _ = concoord.create(db.get(Order, 1), "ada", 1200)
    >>> with db.transaction():
    ...     _ = concoord.create(db.get(Order, 2), "bob", 500)
    >>> [row.name for row in db.find(Order)], db.count(Order)
    (['1', '2'], 2)
    >>> db.one(Order.by_customer, "bob").cents, db.distinct(Order.by_customer)
    (500, ['ada', 'bob'])

    Atomic methods, `concoord.get`, timers, `concoord.log_time` and `concoord.guarded_by` work as on
    a replica. Methods use the random numbers of the test. No call can wait: test a method that
    raises `BlockingReturn` with a `Cluster`.
    """

    caller = Caller()
    """The `Caller` that makes the next calls. Set this attribute to act as another client."""

    def __init__(self, *classes: type | ModuleType, now: datetime.datetime | None = None) -> None:
        """Create an empty set of objects.

        Args:
            *classes: Your classes, or modules with classes. The classes that they name in
                `__concoord_needs__` are added.
            now: The start of a clock that methods see, and that only `advance` moves. This option
                needs `pip install 'concoord-rs[clock]'`. By default, methods see the clock of the
                test.
        """
        check_type("now", now, datetime.datetime | None, "a datetime")
        self._clock = None if now is None else _Clock(now)
        named = [_hosted(cls) for cls in classes_in(classes)]
        named += needed_by(named)
        self._names = {cls: f"{module_name(cls)}.{cls.__qualname__}" for cls in named}
        self._step = self._clock_ms = 0
        hosted = Classes({name: HostedClass(name, cls) for cls, name in self._names.items()})
        hosted.resolve_references()
        inherited_indexes.check({name: it.cls for name, it in hosted.items()}, {}, None)
        findings.report(findings.LOCAL_TITLE, hosted.warnings())
        sentinels.find_in(with_own_imports(hosted.modules()))
        self._hosted = hosted
        self._modules = KnownModules(hosted.modules())
        self._failures: collections.deque[BaseException] = collections.deque()
        # A traceback refers to this object, and Python can't collect a cycle through the driver.
        self._driver = LocalDriver(Host(hosted, weakref.proxy(self._failures)), rules.LATEST)
        self._warned: set[str] = set()
        self._published: dict[Key, list[bytes]] = {}

    def get(self, cls: type[T], name: ObjectName = NOT_GIVEN, /, **arguments: Any) -> T:
        """Return the proxy of an object, as `Session.get` does."""
        if name is NOT_GIVEN:
            name = arguments.pop("name", "")
        key = self._key(cls, name)
        if arguments and is_declared_explicit(cls):
            raise TypeError(f"objects of {key.class_name} need concoord.create(proxy, ...)")
        if arguments:
            self._call(key, None, CREATE, **arguments)
        return cast("T", forwarding.with_operators(_Proxy, _hosted(cls))(self, key))

    def names(self, cls: type, prefix: str = "", after: str | None = None) -> list[str]:
        """Return the names of the objects of a class in order, as `Session.objects` does."""
        _before_search("a search for objects")
        check_type("prefix", prefix, str, "a str")
        check_type("after", after, str | None, "a str")
        class_name, _ = self._key(cls, "")
        with one_local_step:
            return self._driver.names(class_name, prefix, after)

    @overload
    def find(
        self, index: Index | type, /, *values: object, **options: Unpack[FindOptions]
    ) -> list[Row]: ...
    @overload
    def find(
        self, index: Index | type, /, *values: object, **options: Unpack[FindFieldsOptions]
    ) -> list[FieldsRow]: ...
    def find(
        self,
        index: Index | type,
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
    ) -> list[Any]:
        """Search an index or a class, as `Session.find` does."""
        options = {
            "where": where, "start": start, "stop": stop, "prefix": prefix, "reverse": reverse,
            "offset": offset, "limit": limit, "after": after, "call": call, "args": args,
            "fields": fields,
        }  # fmt: skip
        return finish(self._pages("find", index, values, options)._all(is_awaited=False))  # noqa: SLF001 - private to users, not to this package

    def one(self, index: IndexOf[T], /, *values: object) -> T | None:
        """Return the object with these values in an index, or `None`, as `Session.one` does."""
        check_type("index", index, Index, AN_INDEX)
        name = only_name(index, self.find(index, *values, limit=2))
        return None if name is None else self.get(index.owner, name)

    def count(
        self,
        index: Index | type,
        /,
        *values: object,
        where: Where | None = None,
        start: object = None,
        stop: object = None,
        prefix: str | None = None,
    ) -> int:
        """Count the objects that a search finds, as `Session.count` does."""
        options = {"where": where, "start": start, "stop": stop, "prefix": prefix}
        return finish(self._pages("count", index, values, options)._count(is_awaited=False))  # noqa: SLF001 - private to users, not to this package

    def distinct(
        self,
        index: Index,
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
        """Return the different values of an attribute of an index, as `Session.distinct` does."""
        options = {
            "where": where, "start": start, "stop": stop, "prefix": prefix, "reverse": reverse,
            "offset": offset, "limit": limit, "counts": counts,
        }  # fmt: skip
        return finish(self._pages("distinct", index, values, options)._all(is_awaited=False))  # noqa: SLF001 - private to users, not to this package

    def _pages(
        self,
        function: str,
        index: Index | type,
        values: tuple[object, ...],
        options: Mapping[str, Any],
    ) -> Pages:
        _before_search("a search for objects")
        check_type("index", index, Index | type, AN_INDEX_OR_CLASS)
        search = Search.of(function, index, values, options)
        key = self._key(index.owner if isinstance(index, Index) else index, "")
        return _LocalPages(search, functools.partial(self._read_page, key))

    def _read_page(self, key: Key, search: Search) -> Any:
        read = Call(key, FIND, None, Arguments((), search.arguments()))
        return self._result(self._driver.read, read)

    def exists(self, cls: type, name: ObjectName = "") -> bool:
        """Return whether the object with this class and name exists."""
        _before_search("concoord.exists")
        with one_local_step:
            return self._driver.exists(self._key(cls, name))

    def remove(self, cls: type, name: ObjectName = "") -> bool:
        """Remove an object with its timers, as `concoord.remove` does.

        Returns:
            Whether the object existed.
        """
        return cast("bool", self._call(self._key(cls, name), None, REMOVE))

    def emitted(self, cls: type, name: ObjectName = "") -> list[Any]:
        """Return the values of all events that an object has published with `concoord.emit`."""
        return [decode(value) for value in self._published.get(self._key(cls, name), [])]

    def transaction(self) -> TransactionBlock:
        """Run the calls of a `with` block all or not at all, as `Session.transaction` does."""
        return _Transaction(self)

    def batch(self) -> BatchBlock:
        """Run the calls of a `with` block in pieces, as `Session.batch` does."""
        return _Batch(self)

    def advance(self, seconds: Duration = 0, **units: float) -> None:
        """Let time pass, and fire each timer when it is due.

        If a timer or a hook has raised an exception, `advance` raises the first such exception at
        its end. A replica would only log the exception.

        Args:
            seconds: The step, as a `Duration`.
            **units: The step as keywords of `timedelta`, such as `days=1`.

        Raises:
            ValueError: The step is negative.
        """
        passed = with_units(seconds, units)
        if passed < datetime.timedelta():
            message = "time can't go back"
            raise ValueError(message)
        with one_local_step:
            end_ms = self._clock_ms + passed // datetime.timedelta(milliseconds=1)
            due = self._driver.wake_at()
            while due is not None and due <= end_ms:
                self._clock_ms = max(self._clock_ms, due)
                self._run(self._driver.wake, [])
                due = self._driver.wake_at()
                # A timer that sets itself again at once must let time pass.
                due = due if due is None else max(due, self._clock_ms + 1)
            self._clock_ms = end_ms
        self._raise_failure()

    def end_session(self) -> None:
        """End the session of `caller`, as if that client had exited.

        The locks that the session holds inside your objects are released, and its calls of
        `concoord.call_when_lost` run. Then this method raises the first exception of a timer or a
        hook, as `advance` does.
        """
        self._run(self._driver.end_session, [])
        self._raise_failure()

    def _finish_cascade(self, key: Key) -> None:
        """Run the steps that remove the remaining descendants of a removed object."""
        with one_local_step:
            while self._driver.has_cascade(key):
                self._run(self._driver.wake, [])

    def _raise_failure(self) -> None:
        if self._failures:
            first = self._failures[0]
            self._failures.clear()
            raise first

    def _key(self, cls: type, given: ObjectName) -> Key:
        name = forwarding.name_text(given)
        check_type("cls", cls, type, "a class")
        check_type("name", name, str, "a str, an int or a UUID")
        if (cls := _hosted(cls)) not in self._names:
            message = f"{cls.__name__} is not among the classes of LocalObjects(...)"
            raise TypeError(message)
        return Key(self._names[cls], name)

    def _run(self, apply: Callable[[LocalStep], bool], calls: list[Call]) -> tuple[bool, LocalStep]:
        """Run one step. Return whether it has succeeded."""
        with one_local_step, self._activated(), outside_of_block(), frozen.local_call():
            self._step += 1
            step = LocalStep(self._step, self._clock_ms, self.caller, calls)
            has_succeeded = apply(step)
            for key, values in step.events.items():
                self._published.setdefault(key, []).extend(values)
            for key in step.erased_children:
                self._published.pop(key, None)
        new = [text for it, text in step.warnings.items() if it not in self._warned]
        findings.report(findings.LOCAL_TITLE, new)
        self._warned.update(step.warnings)
        program_warnings.show(step.caller_warnings)
        return has_succeeded, step

    @contextlib.contextmanager
    def _activated(self) -> Iterator[None]:
        before = scope.current, scope.running
        scope.current = scope.running = self._driver.running()
        try:
            with self._clock.at(self._clock_ms) if self._clock else contextlib.nullcontext():
                yield
        finally:
            scope.current, scope.running = before

    def _call(
        self, key: Key, guard: Guard | None, method: str, /, *args: Any, **kwargs: Any
    ) -> Any:
        args, kwargs = copy((args, kwargs))
        if not isinstance(open_block(), TransactionBlock):
            call_budget.steps = 0
        args, kwargs = self._as_received(key, method, Arguments(args, kwargs))
        if (block := open_block()) is not None:
            return block.join((self, key, guard), method, args, kwargs)
        return self._result(self._driver.call, Call(key, method, guard, Arguments(args, kwargs)))

    def _as_received(self, key: Key, method: str, given: Arguments) -> Arguments:
        """Check and convert arguments as a worker does."""
        classes: set[type] = set()

        def check_part(part: Any) -> Any:
            check_argument(part)
            classes.add(type(part))
            return NotImplemented

        with one_local_step:
            try:
                # Pickling is only a way to walk through all parts of the arguments.
                pickling.dumps(tuple(given), reducer_override=check_part)
                if any(self._is_unknown(cls) for cls in classes):
                    given = fit_local(self._hosted[key.class_name], method, given, self._modules)
            finally:
                warnings = caller_warnings.take()
        program_warnings.show(warnings)
        return given

    def _is_unknown(self, cls: type) -> bool:
        return adapter_of(cls) is not None and module_name(cls) not in self._modules

    def _result(self, run: Callable[..., Any], call: Call) -> Any:
        _, step = self._run(lambda step: run(step, call), [call])
        if step.error is not None:
            raise step.error
        return step.results[0]

    def _run_together(self, calls: list[Call]) -> list[Any]:
        has_succeeded, step = self._run(lambda step: self._driver.transaction(step, calls), calls)
        if has_succeeded:
            return step.results
        if step.error is None:
            conflict = ConflictError("compare_and_set has not found the expected value")
            raise FailedCall(len(step.results) - 1, conflict)
        is_ordinary = isinstance(step.error, Exception)
        raise FailedCall(len(step.results), step.copied_error) if is_ordinary else step.error


class _LocalPages(Pages):
    """The pages of a search of `LocalObjects`."""

    def __init__(self, search: Search, read_page: Callable[[Search], Any]) -> None:
        super().__init__(search)
        self._read_page = read_page

    async def _read(self, search: Search, _is_awaited: bool) -> Any:
        return self._read_page(search)


class _Clock:
    """Sets the clock of the process, also for functions that were imported by name."""

    def __init__(self, start: datetime.datetime) -> None:
        try:
            self._travel = importlib.import_module("time_machine").travel
        except ImportError:
            raise ImportError("now= needs a package: pip install 'concoord-rs[clock]'") from None
        # A worker's time zone is UTC. `time_machine` takes the zone of its argument, so convert.
        utc = datetime.UTC
        self._start = start.astimezone(utc) if start.tzinfo else start.replace(tzinfo=utc)

    def at(self, passed_ms: int) -> Any:
        return self._travel(self._start + datetime.timedelta(milliseconds=passed_ms), tick=False)


class _Transaction(TransactionBlock):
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
            self._refuse_other_session()
        if len(self._calls) == TRANSACTION_CALLS_MAX:
            message = (
                f"a transaction may have at most {TRANSACTION_CALLS_MAX} calls. If they need not "
                "be atomic, use db.batch()"
            )
            raise TooLargeError(message)
        return self._add(
            Call(callee[1], method, callee[2], Arguments(args, kwargs)), callee[1], method
        )

    def _run(self, calls: list[Any]) -> Any:
        return self._objects._run_together(calls)  # noqa: SLF001 - the class is in this module


class _Batch(BatchBlock):
    """A batch of `LocalObjects`. It runs each piece at the moment when a session would send it."""

    def __init__(self, objects: LocalObjects) -> None:
        super().__init__()
        self._objects = objects
        self._calls: list[Call] = []

    def _add_call(self, callee: Any, method: str, args: Any, kwargs: Any) -> int:
        if not isinstance(callee, tuple) or callee[0] is not self._objects:
            self._refuse_other_session()
        _, key, guard = callee
        self._calls.append(Call(key, method, guard, Arguments(args, kwargs)))
        return 0

    def _is_read(self, callee: Any, method: str) -> bool:
        _, key, _ = callee
        return is_read(method, self._objects._hosted[key.class_name].cls)  # noqa: SLF001 - the class is in this module

    def _send_calls(self, *, is_ordered: bool) -> _Ended:
        calls = self._calls
        self._calls = []
        return _Ended([self._outcome(call) for call in calls])

    def _check_session(self) -> None:
        pass

    def _outcome(self, call: Call) -> Outcome:
        call_budget.steps = 0
        try:
            return False, self._objects._result(self._objects._driver.call, call)  # noqa: SLF001 - the class is in this module
        except Exception as error:
            return True, error


class _Ended(NamedTuple):
    """The outcomes of a piece of a batch, whose calls have all ended."""

    outcomes: list[Outcome]

    def wait(self) -> list[Outcome]:
        return self.outcomes

    async def arrival(self) -> None:
        pass

    def cancel(self) -> None:
        pass


def _before_search(what: str) -> None:
    """Refuse a search in a transaction. In a batch, first run the earlier calls."""
    if isinstance(block := open_block(), BatchBlock):
        block.catch_up()
    else:
        refuse_in_block(what)


def _hosted(cls: type) -> type:
    """Accept the proxy of a ready-made class in its place, as `Cluster` does."""
    if issubclass(cls, BaseHolder):
        # Only a replica frees such an object when its session ends.
        raise TypeError(f"{cls.__name__} needs a replica: test it with concoord.testing.Cluster")
    if cls.__module__.startswith(("concoord.proxy.", "concoord.aio.")) and "_class" in vars(cls):
        module, _, name = vars(cls)["_class"].rpartition(".")
        return cast("type", getattr(importlib.import_module(module), name))
    return cls


class _Proxy(InProcess):
    """An object of `LocalObjects`."""

    __slots__ = ("__weakref__", "_call", "_key", "_objects")

    def __init__(self, objects: LocalObjects, key: Key, guard: Guard | None = None) -> None:
        self._objects = objects
        self._key = key
        self._call = functools.partial(objects._call, key, guard)  # noqa: SLF001 - the class is in this module

    def _guarded_by(self, holder: _Proxy, token: int | None = None) -> _Proxy:
        if not isinstance(token, int):
            message = f"guarded_by needs a fencing token, as an int, but the token is {token!r}"
            raise TypeError(message)
        return type(self)(self._objects, self._key, Guard(holder._key, token))

    def _concoord_object_name(self) -> str:
        return self._key.name

    def _concoord_exists(self) -> bool:
        return self._objects.exists(self._concoord_class, self._key.name)

    def _concoord_create(self, args: Any, kwargs: Any) -> Any:
        return self._call(CREATE, *args, **kwargs)

    def _concoord_remove(self) -> bool:
        return cast("bool", self._call(REMOVE))

    def _concoord_remove_with(self, *, erase: bool, wait: bool | None, force: bool) -> bool:
        options = {"force": True} if force else {}
        existed = cast("bool", self._call(ERASE if erase else REMOVE, **options))
        if erase:
            self._objects._published.pop(self._key, None)  # noqa: SLF001 - the class is in this module
        if wait:
            self._objects._finish_cascade(self._key)  # noqa: SLF001 - the class is in this module
        return existed

    def _concoord_edit(self, arguments: dict[str, Any]) -> Any:
        return self._call(EDIT, **arguments)

    def _concoord_send(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        kwargs = {name: as_argument(it) for name, it in kwargs.items()}
        return self._call(method, *map(as_argument, args), **kwargs)

    def __getattr__(self, name: str) -> Any:
        if name == "guarded_by" and not hasattr(self._concoord_class, name):
            return self._guarded_by
        return forwarding.attribute(self, name)

    def __setattr__(self, name: str, value: object) -> None:
        if name not in _Proxy.__slots__:
            forwarding.refuse_assignment(self, name)
        super().__setattr__(name, value)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, _Proxy):
            return NotImplemented
        return self._objects is other._objects and self._key == other._key

    def __hash__(self) -> int:
        return hash(self._key)

    def __repr__(self) -> str:
        return f"<{self._concoord_class.__qualname__} {self._key.name!r}>"

    __bool__ = forwarding.truth
    __str__ = forwarding.text
    __delattr__ = forwarding.refuse_assignment
    __copy__ = __deepcopy__ = forwarding.refuse_copy
