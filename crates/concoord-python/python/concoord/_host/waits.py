"""The parked calls and timers of hosted objects.

`Waits` contains the parked calls, the timers, and the locks of `concoord.threadingobject` that have
an owner. It is part of the replicated state. Each object has its own (`object_waits.py`); in
version 1, all share one.
"""

from __future__ import annotations

import bisect
import contextlib
import copyreg
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from concoord._duration import Duration, to_seconds
from concoord._host.runtime import determinism
from concoord._host.version import is_old_worker
from concoord._old_names import keep_old_name
from concoord.exception import BlockingReturn, UnblockingReturn

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

Key = tuple[str, str]
"""The class and the name of an object."""

SKIPS_MAX = 3
"""After this many entries in a row with a skipped first step and due timers, a timer is dropped."""

DUE_MAX_MS = 2**63 - 1
"""The latest time of a timer. Replicas store it in 64 bits."""

WALL_CLOCK = DUE_MAX_MS + 1
"""A timer of `call_at` is due at this number plus its milliseconds since 1970."""

QUEUE = "_concoord_queue"
"""The attribute for the `Queue` in a `BlockingReturn` of `concoord.threadingobject`."""

SINCE = "_since_ms"
"""The attribute of an owned lock: when each holder acquired it, in milliseconds since 1970."""

IS_PLAIN = "_concoord_is_plain"
"""The attribute of a `BlockingReturn` that says that its call is a `PlainCommand`."""


class Client(NamedTuple):
    """A caller: a thread or task of a client. It is the same for all of its calls."""

    session: int
    """The client's session. It ends when the client is closed or lost."""
    thread: int
    """The number of the thread or task in its client."""


class Command(NamedTuple):
    """A call, as a method receives it in its parameter `_concoord_command`."""

    client: Client
    clientcommandnumber: int
    """The sequence number of the call in its session."""
    command: str
    """The name of the method."""


class PlainCommand(Command):
    """A parked call whose client has asked for a result in plain JSON."""

    __slots__ = ()


class Queue(Protocol):
    """A queue of parked calls, such as a `DLock`."""

    def _concoord_left(self, command: Command) -> None: ...


class Owned(Protocol):
    """An object that sessions may own, such as a `DLock`."""

    def _concoord_lost(self, session: int) -> None: ...

    def _concoord_owners(self) -> Iterable[int]: ...


class Parked(NamedTuple):
    """A parked call."""

    command: Command
    key: Any
    """The key of the object that was called."""
    value: Any
    """The result of the call, unless `wake` passes another one."""
    queue: Queue | None
    """The queue that contains the call. It is notified when the call ends."""
    since_ms: int | None = None
    """When the call began to wait, in milliseconds since 1970."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Leave out a missing time: release 2.0 knows only the other fields."""
        fields = self[:-1] if self.since_ms is None else self
        return copyreg.__newobj__, (Parked, *fields)  # type: ignore[attr-defined]


class Timer(NamedTuple):
    """A call that an object makes to itself at a later time."""

    due: int
    """When to make the call: milliseconds of the cluster's clock, or see `WALL_CLOCK`."""
    number: int
    key: Any
    """The key of the object."""
    method: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class Waits:
    """The parked calls, timers and owned locks of objects."""

    def __init__(self) -> None:
        """Start without parked calls and timers."""
        self._parked: dict[tuple[int, int], Parked] = {}
        self._timers: list[Timer] = []
        self._owned: dict[int, tuple[Any, Owned]] = {}
        self.last_number = 0
        self.index = self.skips = 0
        """Only for version 1: the last entry, and the strikes against the first timer."""
        self._reset_step()

    def _reset_step(self) -> None:
        self._ended: list[tuple[Command, Any]] = []
        self._due = {timer.number: timer.due for timer in self._timers}
        self.clock = 0
        self.step: tuple[Any, ...] | None = None
        self.key: Any = None
        self.name = ""
        """The name of the current object."""

    @property
    def command(self) -> Command | None:
        """The current call, or `None` if the current step is not a call of a client."""
        # Created on demand, since most methods have no parameter for it.
        if self.step is None or self.key is None:
            return None
        session, number, thread, method, _ = self.step
        return Command(Client(session, thread), number, method)

    @property
    def timers(self) -> tuple[Timer, ...]:
        """The timers that have not fired."""
        return tuple(self._timers)

    def keys_with_parked(self) -> list[Key]:
        """Return the keys of the objects that have parked calls."""
        return list(dict.fromkeys(parked.key for parked in self._parked.values()))

    def __getstate__(self) -> tuple[Any, ...]:
        """Return the replicated state, without the current step."""
        state = self._parked, self._timers, self._owned, self.last_number
        return *state, self.index, self.skips

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        """Restore a state that `__getstate__` returned."""
        self._parked, self._timers, self._owned, self.last_number = state[:4]
        self.index, self.skips = state[4:]
        self._reset_step()

    def due_timers(self) -> list[Timer]:
        """Return the timers that are due, in order."""
        return self._timers[: bisect.bisect_right(self._timers, self.clock, key=lambda it: it.due)]

    def set_owned(self, owned: Owned, is_owned: bool) -> None:
        """Record whether a lock has owners, and so must be notified when a session ends."""
        # A lock has a number only while it is owned. A lock that is free again then has the same
        # state as a new one.
        number = owned.__dict__.get("_number")
        if is_owned and number is None:
            number = owned.__dict__["_number"] = self._next_number()
            self._owned[number] = self.key, owned
        elif number is not None and not is_owned:
            del owned.__dict__["_number"]
            del self._owned[number]

    def _next_number(self) -> int:
        self.last_number += 1
        return self.last_number

    def move(self, command: Command, queue: Queue) -> bool:
        """Move a parked call to another queue. Return False if it no longer waits."""
        parked = self._parked.get(call_id(command))
        if parked is None:
            return False
        self._parked[call_id(command)] = parked._replace(queue=queue)
        return True

    def wake(self, command: Command, value: Any = True) -> bool:
        """End a parked call. Return False if it no longer waits."""
        self._check_may_change("wake")
        if not isinstance(command, Command):
            return False
        parked = self._parked.pop(call_id(command), None)
        if parked is None:
            return False
        self._ended.append((parked.command, parked.value if value is True else value))
        _leave_queue(parked)
        return True

    def blocking_outcome(self, error: BaseException) -> tuple[bool, Any] | None:
        """Handle a `BlockingReturn` or `UnblockingReturn`. Return `None` for other exceptions.

        Return whether the current call is parked, and its result if it is not.
        """
        if isinstance(error, BlockingReturn):
            command = self.command
            if command is None:
                return None
            if error.__dict__.pop(IS_PLAIN, False):
                command = PlainCommand(*command)
            queue = error.__dict__.get(QUEUE)
            parked = Parked(command, self.key, error.returnvalue, queue, now_ms())
            self._parked[call_id(command)] = parked
            return True, None
        if isinstance(error, UnblockingReturn):
            for command, value in dict(error.unblockeddict).items():
                self.wake(command, value)
            return False, error.returnvalue
        return None

    def take_ended(self) -> list[tuple[Command, Any]]:
        """Return the calls that ended in this step, in order, each with its result."""
        ended, self._ended = self._ended, []
        return ended

    def end_session(self, session: int) -> None:
        """Drop the parked calls of a session that ended, and release its locks."""
        ids = [each for each in self._parked if each[0] == session]
        # Remove all calls first. Otherwise a lock that one of them leaves might go to the next one.
        for parked in [self._parked.pop(each) for each in ids]:
            self.key = parked.key
            _leave_queue(parked)
        for _, (key, owned) in sorted(self._owned.items(), key=lambda item: item[0]):
            self.key = key
            owned._concoord_lost(session)  # noqa: SLF001 - part of the protocol `Owned`

    def cancel(self, session: int, number: int) -> Parked | None:
        """Remove a parked call, and return it. Return `None` if it no longer waits."""
        parked = self._parked.pop((session, number), None)
        if parked is not None:
            self.key = parked.key
            _leave_queue(parked)
        return parked

    def set_timer(self, seconds: Any, method: str, args: Any, kwargs: Any) -> int:
        """Set a timer of the current object. Return its number."""
        self._check_may_change("call_later")
        if not isinstance(method, str):
            message = "call_later needs the name of a method, as a str"
            raise TypeError(message)
        if not determinism.is_version_1():
            seconds = to_seconds("seconds", seconds)
        due = min(self.clock + max(0, -int(-seconds * 1000 // 1)), DUE_MAX_MS)
        return self._add_timer(due, method, args, kwargs)

    def set_wall_timer(self, time_ms: int, method: str, args: Any, kwargs: Any) -> int:
        """Set a timer by wall clock time. Return its number."""
        self._check_may_change("call_at")
        return self._add_timer(WALL_CLOCK + min(time_ms, DUE_MAX_MS), method, args, kwargs)

    def _add_timer(self, due: int, method: str, args: Any, kwargs: Any) -> int:
        timer = Timer(due, self._next_number(), self.key, method, args, kwargs)
        bisect.insort(self._timers, timer, key=lambda each: each[:2])
        self._due[timer.number] = due
        return timer.number

    def set_lost_call(self, session: int, method: str, args: Any, kwargs: Any) -> int:
        """Make the current object call a method when a session ends. Return a number."""
        self._check_may_change("call_when_lost")
        message = "call_when_lost needs ConCoord 2.1 or later on all replicas"
        raise RuntimeError(message)

    def is_timer(self, number: int) -> bool:
        """Return whether a number is that of a pending call of `call_later`."""
        return number in self._due

    def stop_timer(self, number: int) -> bool:
        """Stop a timer. Return False if it has fired or was stopped before."""
        self._check_may_change("cancel_later")
        due = self._due.pop(number, None)
        if due is None:
            return False
        at = bisect.bisect_left(self._timers, (due, number), key=lambda each: each[:2])
        del self._timers[at]
        return True

    def log_time(self) -> float:
        """Return the log time of the current entry, in seconds."""
        self._check_may_change("log_time")
        return self.clock / 1000

    def wake_at(self) -> int | None:
        """Return when the next timer of `call_later` is due, or `None`."""
        return self._timers[0].due if self._timers and self._timers[0].due < WALL_CLOCK else None

    def forget_object(self, key: Any, error: BaseException, last_number: int | None = None) -> None:
        """Drop the timers and locks of an object. Its parked calls raise `error`.

        Timers and locks with a number above `last_number` stay: they belong to the new object that
        replaces this one.
        """
        last_number = self.last_number if last_number is None else last_number
        ids = [each for each, parked in self._parked.items() if parked.key == key]
        removed = [self._parked.pop(each) for each in ids]
        self._ended += [(parked.command, error) for parked in removed]
        for parked in removed:
            _leave_queue(parked)
        for number, (owner_key, owned) in list(self._owned.items()):
            if owner_key == key and number <= last_number:
                del self._owned[number], owned.__dict__["_number"]
        self._stop(lambda timer: timer.key == key and timer.number <= last_number)

    def change_keys(self, new_key: Callable[[Key], Key | None]) -> None:
        """Follow the objects to new keys. For `None`, keep only the ids of their parked calls."""
        for call, parked in self._parked.items():
            key = new_key(parked.key)
            orphan = parked._replace(value=None, queue=None)
            self._parked[call] = orphan if key is None else parked._replace(key=key)
        for number, (old, owned) in list(self._owned.items()):
            if key := new_key(old):
                self._owned[number] = key, owned
            else:
                del self._owned[number], owned.__dict__["_number"]
        self._timers = [timer._replace(key=new_key(timer.key)) for timer in self._timers]
        self._stop(lambda timer: timer.key is None)

    def stop_timers_after(self, number: int) -> None:
        """Stop the timers with a greater number: the constructor that set them failed."""
        self._stop(lambda timer: timer.number > number)

    def _check_may_change(self, function: str) -> None:
        if self.key is None:
            message = (
                f"{function} can only be called in methods that may change a replicated object"
            )
            raise RuntimeError(message)

    def _stop(self, is_stopped: Any) -> None:
        self._timers = [each for each in self._timers if not is_stopped(each)]
        self._due = {timer.number: timer.due for timer in self._timers}


def now_ms() -> int | None:
    """Return the time to store for a new holder or waiter. Version 1 stores none."""
    return None if is_old_worker() else determinism.time_ms()


def call_id(command: Command) -> tuple[int, int]:
    """Return the session and the number of a call."""
    return command.client.session, command.clientcommandnumber


def _leave_queue(parked: Parked) -> None:
    if parked.queue is not None:
        parked.queue._concoord_left(parked.command)  # noqa: SLF001 - part of the protocol `Queue`


_current = Waits()

check_method: Callable[[str], None] | None = None
"""Reports a method that the current object lacks. Version 1 has no such check."""


def current() -> Waits:
    """Return the `Waits` of the current step."""
    return _current


def set_current(waits: Waits) -> None:
    """Replace the `Waits` of the current step."""
    global _current
    _current = waits


@contextlib.contextmanager
def separate(name: str = "") -> Iterator[None]:
    """Use separate `Waits` in a `with` block, for an object that is not part of the state.

    Its constructor may then set timers, which never fire.
    """
    global _current
    previous, _current = _current, Waits()
    _current.key, _current.name = previous.key or ("", ""), name
    try:
        yield
    finally:
        _current = previous


def call_later(seconds: Duration, method: str, /, *args: Any, **kwargs: Any) -> int:
    """Call a method of the current object after a duration. Return a number for `cancel_later`.

    Use it in methods of replicated objects. All replicas make the call at the same place among the
    calls of clients. The time is that of the cluster's clock, which stands still while there is no
    leader. The call is never made with the current log entry, even if `seconds` is 0. Its result is
    ignored, and an exception is logged.

    While the cluster has the version of release 2.0, `seconds` must be a number.
    """
    if check_method is not None and isinstance(method, str):
        check_method(method)
    return _current.set_timer(seconds, method, args, kwargs)


def cancel_later(number: int, /) -> bool:
    """Cancel a call of `call_later` or `call_when_lost`. Return False if none is pending."""
    return _current.stop_timer(number)


def log_time() -> float:
    """Return the seconds on the clock that `call_later` uses. Use it to measure durations.

    Unlike `time.time()`, it does not jump when the clock of a host is set, and it stands still
    while there is no leader. So it never runs faster than real time. It raises `RuntimeError` in
    read-only methods.
    """
    return _current.log_time()


def wake(command: Command, value: Any = True, /) -> bool:
    """End a call that `BlockingReturn` parked. Return False if it no longer waits.

    The call returns `value`, or raises it if it is an exception. With `True`, it returns the value
    of its `BlockingReturn`.
    """
    return _current.wake(command, value)


keep_old_name(__name__)
