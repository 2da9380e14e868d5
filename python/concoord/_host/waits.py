"""The parked calls and timers of an object, and its locks that have an owner.

They are part of its record, in one pickle with the object, since they refer to its parts.
"""

from __future__ import annotations

import bisect
import copyreg
import sys
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypedDict

from concoord._base import rules
from concoord._host.runtime import determinism
from concoord._host.runtime.copies import IMMUTABLE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from concoord.exception import BlockingReturn

Key = tuple[str, str]
"""The class and the name of an object."""

OWN: Key = ("", "")
"""The key of an object in its own waits. So its record does not name its class."""

DUE_MAX_MS = 2**63 - 1
"""The latest time of a timer. Replicas store it in 64 bits."""

WALL_CLOCK = DUE_MAX_MS + 1
"""A timer of `call_at` is due at this number plus its milliseconds since 1970."""

QUEUE = "_concoord_queue"
"""The attribute for the `Queue` in a `BlockingReturn` of `concoord.threadingobject`."""

SINCE = "_since_ms"
"""The attribute of an owned lock: when each holder acquired it, in milliseconds since 1970."""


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


class KeptTimer(TypedDict):
    """A timer that the driver gives back to its object."""

    due: int
    number: int
    method: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class TimerMethod(NamedTuple):
    """The method of a timer, or of a `call_when_lost`."""

    method: str
    is_lost_call: bool


class EndedCall(NamedTuple):
    """A call that was parked, and has ended."""

    session: int
    sequence: int
    method: str
    value: Any
    """Its result, or its exception."""

    @classmethod
    def of(cls, command: Command, value: Any) -> EndedCall:
        """Describe the call of this command."""
        return cls(*call_id(command), command.command, value)


class Summary(NamedTuple):
    """What the indexes of sessions must say about an object."""

    sessions: dict[int, list[int]]
    """The sequence numbers of the parked calls, by their sessions.

    A session that owns a lock or has a `call_when_lost` also has the number 0.
    """
    has_owned_locks: bool
    has_lost_calls: bool
    has_failed_timers: bool


UNCHANGING = IMMUTABLE | {Command}

State = tuple[Any, ...]
"""The parked calls, timers, owned locks, calls of `call_when_lost`, and the last number.

The failed timers follow, if there are any.
"""

FAILED_MAX = 100
"""An object keeps at most this many failed timers: the first ones."""

ERROR_LENGTH_MAX = 300


class StateCopy(NamedTuple):
    """A shallow copy of a `State`."""

    state: State
    has_mutable_parts: bool
    """Whether an undo must also restore the parts of the state."""


class ObjectWaits:
    """The waits of one object."""

    key: Any = OWN
    """What new entries name as their object. `None` while nothing may change."""

    def __init__(self, state: State | None = None) -> None:
        """Start with nothing, or with what `state` has returned."""
        self.restore(state)

    def restore(self, state: State | None) -> None:
        """Replace these waits by a copy of `state`. The state itself is not changed."""
        parked, timers, owned, lost, last_number, *failed = state or ({}, [], {}, {}, 0)
        self._failed: list[tuple[Timer, str]] = failed
        """The failed timers, each with its error.

        `due` is the time of the failure, in milliseconds since 1970.
        """
        self.parked: dict[tuple[int, int], Parked] = parked.copy()
        self.pending: list[Timer] = timers.copy()
        """The pending timers in order: first the `call_later` timers, then the `call_at` timers."""
        self.owned: dict[int, tuple[Any, Owned]] = owned.copy()
        self._lost: dict[int, Timer] = lost.copy()
        """The calls of `call_when_lost`, by their numbers. Each has its session as `due`."""
        self.last_number: int = last_number
        self._due = {timer.number: timer.due for timer in timers}
        self._woken: list[tuple[Command, Any]] = []
        self._has_immutable_calls = False
        """Whether all calls that are parked now are known to have no mutable part."""

    def state(self) -> State | None:
        """Return what the record must contain."""
        if not self.last_number and not self.parked:
            return None
        return self.parked, self.pending, self.owned, self._lost, self.last_number, *self._failed

    def is_unused(self) -> bool:
        """Return whether these waits are like new ones."""
        return not (self.last_number or self.parked or self._woken)

    def copy_state(self) -> StateCopy:
        """Return a shallow copy of the state, for an undo."""
        if not self._has_immutable_calls:
            self._has_immutable_calls = all(map(_is_immutable, self.parked.values()))
        is_enough = self._has_immutable_calls and not self.owned
        failed = [it for it, _ in self._failed] if self._failed else ()
        for timer in *self.pending, *self._lost.values(), *failed:
            if timer.kwargs or (timer.args and not UNCHANGING.issuperset(map(type, timer.args))):
                is_enough = False
        copies = self.parked.copy(), self.pending.copy(), self.owned.copy(), self._lost.copy()
        return StateCopy((*copies, self.last_number, *self._failed), not is_enough)

    def latest_number(self) -> int:
        """Return the highest number of a timer or lock so far."""
        return self.last_number

    def forget_object(self, error: BaseException, last_number: int | None = None) -> None:
        """Drop the timers and locks of the object. Its parked calls raise `error`.

        Timers and locks with a number above `last_number` stay, because they belong to the object
        that replaces this one.
        """
        key, last_number = self.key, self.last_number if last_number is None else last_number
        ids = [each for each, parked in self.parked.items() if parked.key == key]
        removed = [self.parked.pop(each) for each in ids]
        self._woken += [(parked.command, error) for parked in removed]
        for parked in removed:
            _leave_queue(parked)
        for number, (owner_key, owned) in list(self.owned.items()):
            if owner_key == key and number <= last_number:
                del self.owned[number], owned.__dict__["_number"]
        self._stop(lambda timer: timer.key == key and timer.number <= last_number)

    def take_over(self, saved: ObjectWaits | None, error: BaseException, with_timers: bool) -> None:
        """Continue for an instance from a backup. The calls that are parked now raise `error`.

        The sessions of that time count as ended, so the instance has no holders and no waiters.
        """
        saved = saved or ObjectWaits()
        self._woken += [(parked.command, error) for parked in self.parked.values()]
        self.parked, self.owned = {}, saved.owned.copy()
        self.last_number = max(self.last_number, saved.last_number)
        for parked in saved.parked.values():
            _leave_queue(parked)
        for session in sorted(saved.summary().sessions):
            self.end_session(session)
            for call in saved.lost_calls(session):
                if call.number not in self._lost and call.number not in self._due:
                    self.add_timer(call._replace(due=0))
        for timer in saved.pending if with_timers else ():
            self.add_timer(timer)

    # Timers, and the calls of `call_when_lost`.

    @property
    def timers(self) -> tuple[Timer, ...]:
        """All calls that the object will make to itself."""
        return *self.pending, *self._lost.values()

    def add_timer(self, timer: Timer, *, is_lost_call: bool = False) -> None:
        """Add a timer, or a call of `call_when_lost`."""
        self.last_number = max(self.last_number, timer.number)
        if is_lost_call:
            self._lost[timer.number] = timer
        else:
            bisect.insort(self.pending, timer, key=lambda each: each[:2])
            self._due[timer.number] = timer.due

    def stop_timer(self, number: int) -> bool:
        """Stop a timer or a `call_when_lost`, or delete a failed timer.

        Return False if no call with this number was pending.
        """
        due = self._due.pop(number, None)
        if due is None:
            self._failed = [each for each in self._failed if each[0].number != number]
            return self._lost.pop(number, None) is not None
        del self.pending[bisect.bisect_left(self.pending, (due, number), key=lambda it: it[:2])]
        return True

    def stop_timers_after(self, number: int) -> None:
        """Stop the timers with a higher number, because the constructor that set them failed."""
        self._stop(lambda timer: timer.number > number)

    def _stop(self, is_stopped: Callable[[Timer], bool]) -> None:
        self.pending = [each for each in self.pending if not is_stopped(each)]
        self._due = {timer.number: timer.due for timer in self.pending}
        self._lost = {number: call for number, call in self._lost.items() if not is_stopped(call)}
        self._failed = [each for each in self._failed if not is_stopped(each[0])]

    def first_timers(self) -> list[Timer]:
        """Return the first timer of `call_later` and the first of `call_at`, if there are any."""
        timers = self.pending
        if timers and timers[0].due < WALL_CLOCK <= timers[-1].due:
            return [timers[0], timers[bisect.bisect(timers, DUE_MAX_MS, key=lambda it: it.due)]]
        return timers[:1]

    def lost_calls(self, session: int) -> list[Timer]:
        """Return the calls to make at the end of a session, in the order in which they were set."""
        return [call for call in self._lost.values() if call.due == session]

    def methods_after(self, number: int) -> list[TimerMethod]:
        """Return the method of each call with a greater number."""
        later = (timer for timer in self.timers if timer.number > number)
        return [TimerMethod(timer.method, timer.number in self._lost) for timer in later]

    def signatures(self) -> list[str]:
        """Return each call's method, its number of positional arguments, and the other names."""
        words = ([it.method, str(len(it.args)), *sorted(it.kwargs)] for it in self.timers)
        return [" ".join(each).encode(errors="backslashreplace").decode() for each in words]

    # Failed timers.

    def keep(self, kept: KeptTimer, error: str | None) -> None:
        """Take a call back: as a pending timer, or with an error as a failed one."""
        timer = Timer(key=self.key, **kept)
        self.last_number = max(self.last_number, timer.number)
        if error is None:
            self.add_timer(timer)
        elif len(self._failed) < FAILED_MAX:
            self._failed.append((timer, error[:ERROR_LENGTH_MAX]))
        else:
            report_dropped(timer.method, f"its object has {FAILED_MAX} failed timers")

    def failed_timers(self) -> list[tuple[int, str, int, str]]:
        """Return the number, the method, the time and the error of each failed timer."""
        return [(timer.number, timer.method, timer.due, error) for timer, error in self._failed]

    def end_failed(self, numbers: tuple[Any, ...], retry_at: int | None) -> int:
        """Delete the failed timers with these numbers, or retry them at `retry_at`.

        Return how many there were.
        """
        ended = [timer for timer, _ in self._failed if timer.number in numbers]
        self._failed = [each for each in self._failed if each[0].number not in numbers]
        if retry_at is not None:
            for timer in ended:
                self.add_timer(timer._replace(due=retry_at))
        return len(ended)

    # Parked calls.

    def park(self, command: Command, signal: BlockingReturn, wants_json: bool) -> None:
        """Park the call whose method has raised this signal."""
        command = PlainCommand(*command) if wants_json else command
        parked = Parked(command, self.key, signal.returnvalue, signal.__dict__.get(QUEUE), now_ms())
        self.parked[call_id(command)] = parked
        self._has_immutable_calls &= _is_immutable(parked)

    def is_parked(self, session: int, sequence: int) -> bool:
        """Return whether that call is parked here."""
        return (session, sequence) in self.parked

    def move(self, command: Command, queue: Queue) -> bool:
        """Move a parked call to another queue. Return False if it no longer waits."""
        parked = self.parked.get(call_id(command))
        if parked is not None:
            self.parked[call_id(command)] = parked._replace(queue=queue)
            self._has_immutable_calls = False
        return parked is not None

    def planned_result(self, command: Command) -> Any:
        """Return the value of the `BlockingReturn` of a call, or `None` if it no longer waits."""
        parked = self.parked.get(call_id(command)) if isinstance(command, Command) else None
        return None if parked is None else parked.value

    def wake(self, command: Command, value: Any) -> bool:
        """End a parked call with this result. Return False if it no longer waits."""
        parked = self.parked.pop(call_id(command), None) if isinstance(command, Command) else None
        if parked is not None:
            self._woken.append((parked.command, value))
            _leave_queue(parked)
        return parked is not None

    def take_woken(self) -> list[tuple[Command, Any]]:
        """Return the calls that have ended, in order, each with its result."""
        woken, self._woken = self._woken, []
        return woken

    def cancel(self, session: int, sequence: int) -> Command:
        """Remove a call that is parked, and return it."""
        parked = self.parked.pop((session, sequence))
        self.key = parked.key
        _leave_queue(parked)
        return parked.command

    # Sessions.

    def set_owned(self, owned: Owned, is_owned: bool) -> None:
        """Record whether a lock has owners, and so must be notified when a session ends."""
        # A lock has a number only while it is owned. A lock that is free again then has the same
        # state as a new one.
        number = owned.__dict__.get("_number")
        if is_owned and number is None:
            number = owned.__dict__["_number"] = self.last_number = self.last_number + 1
            self.owned[number] = self.key, owned
        elif number is not None and not is_owned:
            del owned.__dict__["_number"]
            del self.owned[number]

    def summary(self) -> Summary:
        """Return the sessions that concern the object, and the kinds of its waits."""
        sessions: dict[int, list[int]] = {}
        for session, sequence in self.parked:
            sessions.setdefault(session, []).append(sequence)
        for session in self._holding_sessions():
            sessions.setdefault(session, []).append(0)
        return Summary(sessions, bool(self.owned), bool(self._lost), bool(self._failed))

    def concerns(self, session: int) -> bool:
        """Return whether a session waits here, owns a lock, or has a `call_when_lost`."""
        return session in self._holding_sessions() or any(it == session for it, _ in self.parked)

    def _holding_sessions(self) -> list[int]:
        """Return the sessions that own a lock or have a `call_when_lost`."""
        owners = [it for _, lock in self.owned.values() for it in lock._concoord_owners()]  # noqa: SLF001 - of `Owned`
        return owners + [call.due for call in self._lost.values()]

    def end_session(self, session: int) -> None:
        """Drop the parked calls of a session that ended, and release its locks."""
        ids = [each for each in self.parked if each[0] == session]
        # Remove all calls first. Otherwise a lock that one of them leaves might go to the next one.
        for parked in [self.parked.pop(each) for each in ids]:
            self.key = parked.key
            _leave_queue(parked)
        for _, (key, owned) in sorted(self.owned.items(), key=lambda item: item[0]):
            self.key = key
            owned._concoord_lost(session)  # noqa: SLF001 - part of the protocol `Owned`


def now_ms() -> int | None:
    """Return the time to store for a new holder or waiter. Version 1 stores none."""
    return determinism.time_ms() if rules.current.stores_wait_times else None


def call_id(command: Command) -> tuple[int, int]:
    """Return the session and the number of a call."""
    return command.client.session, command.clientcommandnumber


def report_dropped(method: str, reason: str) -> None:
    """Log why a failed timer is not kept."""
    sys.stderr.write(f"ERROR: this failure of {method} can't be retried: {reason}\n")


def _leave_queue(parked: Parked) -> None:
    if parked.queue is not None:
        parked.queue._concoord_left(parked.command)  # noqa: SLF001 - part of the protocol `Queue`


def _is_immutable(call: Parked) -> bool:
    return call.queue is None and type(call.value) in IMMUTABLE


for _stored in Client, Command, PlainCommand, Parked, Timer:
    _stored.__module__ = "concoord._waits"
