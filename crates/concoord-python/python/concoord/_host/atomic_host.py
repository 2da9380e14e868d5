"""Lets a method call other objects within its step, and undoes an atomic method that fails.

All objects share one log and one worker, so nothing runs between the calls of a step. Only the undo
takes work:

1. An atomic method opens a savepoint. So does each one that it calls.
2. Before a call may change an object, the innermost savepoint pickles it, unless it has already.
3. If the method succeeds, the savepoint around it takes over these pickles.
4. If it raises, the pickles are loaded into the same objects. These still count as changed, so all
   replicas load them again at the next checkpoint, whatever their caches were.
5. If its call has created its object, that is removed again.

A crash needs no undo: the cluster skips the whole step, and the next worker never runs it.

An inner call runs no late timers or hooks of its object, as the call of a client would. They could
see a state that the atomic method has only half changed.
"""

from __future__ import annotations

import os
import sys
from types import FunctionType
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from concoord._concoord import Notes, encode, running_caller
from concoord._host import version as _version
from concoord._host import waits as _waits
from concoord._host.code.classes import REMOVING_HOOK
from concoord._host.fencing_host import FencingHost
from concoord._host.host import removed_error
from concoord._host.runtime import functions as other_objects
from concoord._host.runtime.callers import Caller
from concoord._host.runtime.copies import copy, detached
from concoord._host.state.serializer import describe
from concoord._host.state.undo import SavedObject
from concoord._interface import ATOMIC, INIT
from concoord._models.effort import call_budget
from concoord.exception import BlockingReturn, QuotaError, TooLargeError, UnblockingReturn

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._concoord import Records
    from concoord._host.code.classes import Classes
    from concoord._host.host import Step
    from concoord._host.runtime.functions import Reference
    from concoord._host.waits import Key

T = TypeVar("T")

DEPTH_MAX = 32
"""How deeply inner calls may be nested."""

OBJECTS_MAX = 10_000
"""How many other objects one call may use. Those that it changes stay in memory."""

NAME_BYTES_MAX = 1024
"""The limit that replicas have for the names of objects."""

RESULT_BYTES_MAX = 4 << 20
"""Their limit for a result."""

FRAMES_RESERVED = 200


class Savepoint(NamedTuple):
    """What an atomic method needs to undo its effects."""

    objects: dict[Key, SavedObject]
    ended: int
    """How many parked calls had ended before it."""
    removed: list[Key]
    emitted: int
    """How many events the outbox had before it."""


class AtomicHost(FencingHost):
    """The objects of a worker, whose methods may call each other."""

    running_caller = staticmethod(running_caller)

    def __init__(self, classes: Classes, records: Records) -> None:
        """Start with the objects in the store."""
        super().__init__(classes, records)
        self._names = {hosted.cls: name for name, hosted in classes.items()}
        self._savepoints: list[Savepoint] = []
        self._transactions = 0
        """1 while the first savepoint is that of a transaction, and not of an atomic method."""
        self._callers: list[Key | None] = []
        """The objects whose methods wait for an inner call; `None` for a read-only method."""
        self._used: set[Key] = set()
        self._detached = self._ended, 0
        """A list of ended calls, and how many of their results are copies."""
        self._tentative: set[tuple[Key, int]] = set()
        """The new objects that go again if their atomic method fails, each with the number of
        savepoints around that method."""
        self._is_creating = False
        self.may_create = True
        """False while a quota refuses new objects to the current step."""
        other_objects.set_objects(self)

    def method_for_read(self, class_name: str, name: str, method: str) -> Any:
        """Return a read-only method, as `Host.method_for_read` does. Refuse a lazy one."""
        if method in self._classes[class_name].lazy:
            raise TypeError(str(self._classes[class_name].lazy[method]))
        self._leave()
        if not self._callers and not self._savepoints:
            self._used.clear()
            call_budget.steps = 0
        return super().method_for_read(class_name, name, method)

    def blocking_outcome(self, error: BaseException) -> tuple[bool, Any] | None:
        """Handle a `BlockingReturn` or `UnblockingReturn`, as `Host.blocking_outcome` does."""
        if self._removed and isinstance(error, BlockingReturn):
            raise removed_error(_waits.current().name)
        return super().blocking_outcome(error)

    def _create(self, key: Key, /, *args: Any, **kwargs: Any) -> Any:
        waits = _waits.current()
        before, self._is_creating = waits.last_number, True
        try:
            instance = super()._create(key, *args, **kwargs)
        finally:
            self._is_creating = False
        # A constructor may set a timer before it stores the function in an attribute.
        try:
            for timer in waits.timers:
                if timer.number > before:
                    is_lost_call = not waits.is_timer(timer.number)
                    _check_method(key, instance, timer.method, must_exist=is_lost_call)
        except AttributeError:
            waits.stop_timers_after(before)
            raise
        return instance

    def _create_and_call(self, key: Key, method: str, /, *args: Any, **kwargs: Any) -> Any:
        if method == INIT and self._has_removing_hook(key) and self._peek(key) is not None:
            return self._reset(key, *args, **kwargs)
        is_atomic = hasattr(self._classes[key[0]].callables.get(method), ATOMIC)
        mark = key, len(self._savepoints)
        if is_atomic and self._peek(key) is None:
            self._tentative.add(mark)
        try:
            return super()._create_and_call(key, method, *args, **kwargs)
        except BaseException as error:
            if _is_failure(error) and mark in self._tentative:
                self._remove(*key)
            raise
        finally:
            self._tentative.discard(mark)

    def _reset(self, key: Key, /, *args: Any, **kwargs: Any) -> None:
        """Remove an object with its hook and create it again, or do neither."""
        step = _waits.current().step

        def run() -> None:
            self._call_removing_hook(key)
            # A removal that the hook has caused concerns only the old object.
            if key in self._removed:
                self._removed.remove(key)
            self._resume(key, step)
            self._init(key, *args, **kwargs)

        if not self._savepoints:
            self._used.clear()
        self._with_savepoint(key, run, _is_failure)

    def _is_reading(self) -> bool:
        return _waits.current() is self._nobody

    def run_atomic(self, method: Callable[..., Any], function: Callable[[], T]) -> T:
        """Call a function that runs this atomic method. Undo its effects if it raises."""
        key = self._changing()
        if key is None:
            # It only reads, or its object is not part of the state.
            return function()
        _check_stack()
        step = None if self._savepoints else _waits.current().step
        is_for_client = step is not None and self._classes[key[0]].callables.get(step[3]) is method
        if not self._savepoints:
            self._used.clear()

        def run() -> T:
            try:
                result = function()
            except BlockingReturn:
                if self._can_wait():
                    raise
                message = f"{method.__name__} would wait, but no method could wake this call"
                raise RuntimeError(message) from None
            except UnblockingReturn as error:
                _check_result(error.returnvalue if is_for_client else None)
                raise
            _check_result(result if is_for_client else None)
            return result

        if not self._tentative or self._is_creating:
            return self._with_savepoint(key, run, _is_failure)
        has_failed = False
        try:
            return self._with_savepoint(key, run, _is_failure)
        except BaseException as error:
            has_failed = _is_failure(error)
            raise
        finally:
            # Its changes are kept, even if a decorator around it raises later.
            if not has_failed:
                self._tentative.discard((key, len(self._savepoints)))

    def _can_wait(self) -> bool:
        is_clients_call = _waits.current().command is not None and not self._callers
        return is_clients_call and self.passes_commands and not self._removed

    def _with_savepoint(
        self, key: Key, function: Callable[[], T], undoes: Callable[[BaseException], bool]
    ) -> T:
        """Call a function on the current object. Undo its effects if it raises such an error."""
        waits = _waits.current()
        step = waits.step
        self._collect_ended(key, waits)
        savepoint, earlier_notes = self._open_savepoint(), Notes.count()
        try:
            self._save(key)
            return function()
        except BaseException as error:
            if undoes(error):
                Notes.undo(earlier_notes)
                self._undo(savepoint)
                self._resume(key, step)
            raise
        finally:
            self._savepoints.pop()
            for outer in self._savepoints[-1:]:
                for each, saved in savepoint.objects.items():
                    outer.objects.setdefault(each, saved)

    def _open_savepoint(self) -> Savepoint:
        self._detach_woken()
        ended, removed = len(self._ended), self._removed.copy()
        self._savepoints.append(Savepoint({}, ended, removed, len(self.outbox)))
        return self._savepoints[-1]

    def _detach_woken(self) -> None:
        """Copy the results of the calls that were woken, so that they follow no later change."""
        woken, start = self._ended, self._detached[1] if self._detached[0] is self._ended else 0
        woken[start:] = [(it[0], it[1], detached(it[2]), it[3]) for it in woken[start:]]
        self._detached = woken, len(woken)

    def _save(self, key: Key) -> None:
        objects = self._savepoints[-1].objects
        if key in objects:
            return
        try:
            objects[key] = SavedObject(self._classes[key[0]], self._objects.changed[key])
        except Exception as error:
            message = (
                f"a transaction or an atomic method can't use the object {key[1]!r:.200} of "
                f"{key[0]}, which can't be pickled: {describe(error)}"
            )
            raise TypeError(message) from None

    def _undo(self, savepoint: Savepoint) -> None:
        self._leave()
        for key, saved in savepoint.objects.items():
            self._enter(key)
            self._replace(key, saved.instance)
            try:
                saved.restore(key[1])
            except BaseException as error:
                message = f"an atomic method can't be undone: {describe(error)}"
                if not _version.is_worker:
                    raise RuntimeError(message) from error
                # The cluster skips a step that ends its workers, which undoes it, too.
                sys.stderr.write(message + "\n")
                os._exit(1)
        self._leave()
        del self._ended[savepoint.ended :]
        self._detached = self._ended, savepoint.ended
        self._removed = savepoint.removed
        del self.outbox[savepoint.emitted :]

    def check_get(self, cls: type, name: str) -> None:
        """Raise an error if the running method can't use that object."""
        if self._is_creating:
            raise RuntimeError(other_objects.NOT_IN_CONSTRUCTOR)
        is_atomic = len(self._savepoints) > self._transactions
        if not self._is_reading() and not (is_atomic and self._changing()):
            message = (
                "concoord.get needs @concoord.atomic on the method that the client or timer calls, "
                "or a client's call of a read-only method"
            )
            raise RuntimeError(message)
        if not isinstance(cls, type):
            message = f"concoord.get needs the class itself, not a {type(cls).__name__}"
            raise TypeError(message)
        if cls not in self._names:
            message = (
                f"concoord.get needs a hosted class, and {cls.__name__!r:.200} is "
                "none: `concoord upgrade` adds classes. Built-in objects are out of reach"
            )
            raise TypeError(message)
        if not isinstance(name, str):
            message = f"the name of an object is a str, not {type(name).__name__}"
            raise TypeError(message)
        if len(name.encode()) > NAME_BYTES_MAX:
            message = f"the name of an object may have at most {NAME_BYTES_MAX} bytes"
            raise ValueError(message)

    def hosted_class(self, name: str) -> type | None:
        """Return the class with that dotted name, if it is hosted."""
        return self._classes[name].cls if name in self._classes else None

    def call_inner(self, reference: Reference, method: str, /, *args: Any, **kwargs: Any) -> Any:
        """Call a method of another object, or of the same one, as part of the running method."""
        cls, name = reference._concoord_class, reference._concoord_name  # noqa: SLF001 - hidden from users
        self.check_get(cls, name)
        key = self._names[cls], name
        method = self._classes[key[0]].internal_names.get(method, method)
        self._check_call(key, method)
        return self._call_inner(key, method, args, kwargs)

    def _call_inner(self, key: Key, method: str, args: Any, kwargs: Any) -> Any:
        if len(self._callers) == DEPTH_MAX:
            message = f"calls through concoord.get may be nested at most {DEPTH_MAX} deep"
            raise RecursionError(message)
        caller, waits = self._changing(), _waits.current()
        step, caller_name, emitted = waits.step, waits.name, len(self.outbox)
        args, kwargs = copy((args, kwargs)) if kwargs else (copy(args), kwargs)
        is_read = method in self._classes[key[0]].read_only
        self._callers.append(caller)
        Notes.begin_inner(key, method, args, kwargs, is_read)
        try:
            if is_read:
                result = self.method_for_read(*key, method)(*args, **kwargs)
            else:
                result = self._call_changing(key, method, step, (args, kwargs))
            result = copy(result)
        except BaseException as error:
            Notes.end(error, True)
            del self.outbox[emitted:]
            if (copied := detached(error)) is error:
                raise
            raise copied from copied.__cause__
        else:
            Notes.end(result, False)
            return result
        finally:
            self._callers.pop()
            if caller is None:
                waits.name = caller_name
            else:
                if key in self._removed and key != caller and key not in self._callers:
                    self._removed.remove(key)
                    self._remove(*key)
                self._resume(caller, step)

    def _check_call(self, key: Key, method: str) -> None:
        hosted = self._classes[key[0]]
        if method not in hosted.callables:
            message = f"{key[0]} has no public method '{method}'"
            raise AttributeError(message)
        if self._is_reading() and method not in hosted.read_only:
            message = f"a read-only method can't call {key[0]}.{method}, which is not read-only"
            raise RuntimeError(message)
        self._use(key)

    def _use(self, key: Key) -> None:
        if key not in self._used and len(self._used) == OBJECTS_MAX:
            message = f"a call may use at most {OBJECTS_MAX:,} objects through concoord.get"
            raise RuntimeError(message)
        _check_stack()
        self._used.add(key)

    def _call_changing(self, key: Key, method: str, step: Step | None, arguments: Any) -> Any:
        if not self.may_create and not self.exists(*key):
            message = f"the cluster is above a quota, so the object {key[1]!r:.200} is not created"
            raise QuotaError(message)
        self._resume(key, step)
        waits = self._objects.changed[key].waits

        def run() -> Any:
            self._save(key)
            # No lock may go to a session that has ended.
            for session in self._objects.header(key[0]).ending if self._is_ending else ():
                # With calls of `call_when_lost`, the sweep still comes here, and takes the note.
                if not waits.lost_calls(session) and session in dict(waits.sessions()):
                    Notes.add_session_end(key, session)
                waits.end_session(session)
            if method == REMOVING_HOOK:
                return getattr(self._peek(key), method)()
            return self.method(*key, method)(*arguments[0], **arguments[1])

        # A method that tries to wait has put its caller into a queue.
        may_wait = method in self._classes[key[0]].with_command
        try:
            return self._with_savepoint(key, run, _is_waiting) if may_wait else run()
        except UnblockingReturn as error:
            waits.blocking_outcome(error)
            return error.returnvalue
        except BlockingReturn:
            message = f"{key[0]}.{method} would wait, which a call through concoord.get can't"
            raise RuntimeError(message) from None

    def exists_inner(self, cls: type, name: str) -> bool:
        """Return whether another object exists, as part of the running method."""
        self.check_get(cls, name)
        return self.exists(self._names[cls], name)

    def remove_inner(self, cls: type, name: str) -> bool:
        """Remove an object as part of the running method. Return whether it existed."""
        self.check_get(cls, name)
        key, caller, step = (self._names[cls], name), self._changing(), _waits.current().step
        if caller is None:
            message = "a read-only method can't remove an object"
            raise RuntimeError(message)
        self._use(key)
        if key == caller or key in self._callers:
            # One of its methods is running, so it goes when that ends, as after `remove_self`.
            self._remove_later(key)
            return True
        if not self.exists(*key):
            return False
        if self._has_removing_hook(key):
            self._call_inner(key, REMOVING_HOOK, (), {})
            if not self.exists(*key):
                return True
        try:
            self._resume(key, step)
            self._save(key)
            Notes.add_removal(key)
            self._remove(*key)
            return True
        finally:
            self._resume(caller, step)

    def remove_current(self) -> None:
        """Remove the current object when its method has ended."""
        key = self._changing()
        if key is None:
            message = (
                "remove_self can only be called in methods that may change a replicated object"
            )
            raise RuntimeError(message)
        self._remove_later(key)

    def _remove_later(self, key: Key) -> None:
        if key not in self._removed:
            # The note is taken now: replicas may finish the removal in different steps.
            Notes.add_removal(key)
            self._removed.append(key)

    def emit(self, value: object) -> None:
        """Add an event of the current object."""
        key = self._changing()
        if self._is_creating:
            raise RuntimeError(other_objects.NOT_WITHOUT_CALL.format("concoord.emit"))
        if key is None:
            message = "emit can only be called in methods that may change a replicated object"
            raise RuntimeError(message)
        self.outbox.add(key, encode(value))

    def check_own_method(self, method: str, *, must_exist: bool = False) -> None:
        """Report a method that the current object lacks. `_create` checks a new one."""
        key = self._changing()
        if key is not None and not self._is_creating:
            _check_method(key, self._peek(key), method, must_exist=must_exist)

    def caller(self) -> Caller:
        """Return the client whose call is running."""
        # Whether a call loads an object depends on the cache, so loading must not see the caller.
        fields = self.running_caller() if self._is_reading() or self._changing() else None
        if fields is None:
            message = (
                "concoord.caller needs the call of a client. Timers, hooks and the calls of "
                "call_when_lost have none: pass them the caller as an argument"
            )
            raise RuntimeError(message)
        return Caller(*fields)


def _check_method(key: Key, instance: object, method: str, *, must_exist: bool = False) -> None:
    """Report a method that an object certainly lacks. This runs no code of its class."""
    cls = type(instance)
    if hasattr(cls, method) or hasattr(cls, "__getattr__"):
        return
    is_dynamic = isinstance(cls.__getattribute__, FunctionType)
    if not is_dynamic and method not in getattr(instance, "__dict__", ()):
        message = f"{key[0]} has no method {method!r:.200}"
        # Release 2.0 accepts such a timer, so its programs must keep working in a cluster.
        if must_exist or not _version.is_worker:
            raise AttributeError(message)
        sys.stderr.write(f"WARNING: the object {key[1]!r:.200} has set a timer, but {message}\n")


def _is_failure(error: BaseException) -> bool:
    return not isinstance(error, (BlockingReturn, UnblockingReturn))


def _is_waiting(error: BaseException) -> bool:
    return isinstance(error, BlockingReturn)


def _check_stack() -> None:
    """Leave room to load and pickle objects. Only a worker that has evicted one would need it."""
    # A shallow stack needs no slow test, even if each frame counts several times.
    try:
        sys._getframe(sys.getrecursionlimit() // 5)  # noqa: SLF001 - documented
    except ValueError:
        return
    # Calls through C may count towards the limit, too. So try it.
    try:
        _recurse(FRAMES_RESERVED)
    except RecursionError:
        message = "the recursion is too deep for concoord.get or an atomic method"
        raise RecursionError(message) from None


def _recurse(levels: int) -> None:
    if levels:
        _recurse(levels - 1)


def _check_result(result: object) -> None:
    """Raise an error if the client can't get a result, while its call can still be undone."""
    if result is not None and len(encode(result)) > RESULT_BYTES_MAX:
        message = "the result of an atomic method may take at most 4 MiB"
        raise TooLargeError(message)
