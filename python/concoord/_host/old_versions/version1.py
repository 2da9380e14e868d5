"""The objects of a worker in cluster version 1. The driver calls the public methods.

All are in memory, share one `Waits`, and are saved as one dump. Each worker has an object of its
first class from the start, and leaves the name of that class out of its key. If it is the default
class, all its objects have such keys. If not, no call can reach that one object.

These are the rules of release 2.0, so they never change.
"""

from __future__ import annotations

import functools
import gc
import pickle
import sys
from typing import TYPE_CHECKING, Any, NamedTuple, TypedDict

from concoord._base import rules
from concoord._base.interface import COMMAND, CREATE, INIT
from concoord._concoord import Contents
from concoord._host.code.classes import CANCELLED_HOOK, LOST_HOOK
from concoord._host.migration import by_name
from concoord._host.migration.checks import A_MIGRATION, MIGRATE, MigrationError
from concoord._host.migration.export import Export
from concoord._host.migration.procedure import migrate_all, open_pipe, restore_error
from concoord._host.old_versions.shared_waits import Waits
from concoord._host.runtime import determinism, scope
from concoord._host.runtime.determinism import draws
from concoord._host.state import pickling
from concoord._host.state.records import Adopted, Unstored
from concoord._host.waits import EndedCall, ObjectWaits
from concoord.exception import BlockingReturn, ObjectRemovedError, UnblockingReturn

if TYPE_CHECKING:
    from concoord._host.host import Host
    from concoord._host.migration.pages import Upgrade
    from concoord._host.waits import Command, Key, Timer

SKIPS_MAX = 3
"""After this many entries in a row with a skipped first step and due timers, a timer is dropped."""

FIRST: Key = ("", "")
"""The key of that first object. A state has the keys of version 1 if it has this one."""

State = tuple[dict[Any, Any], Any]
"""All objects by their keys, in the order in which they were created, and the `Waits`."""


class StepLabel(TypedDict):
    """Names a step. Only the call of a client has a class and a name."""

    session: int
    sequence: int
    thread: int
    method: str
    class_name: str | None
    name: str


class Signalled(NamedTuple):
    """How a method has ended that raised a signal."""

    is_parked: bool
    result: Any = None


class Snapshot(NamedTuple):
    """The dump of all objects."""

    pickled: bytes
    has_sets: bool


class Version1Host:
    """The objects of a worker until it has a store."""

    _objects: dict[Key, Any]
    _waits: Waits

    def __init__(self, host: Host) -> None:
        """Take over the first object."""
        self._host, self._classes = host, dict(host.hosted)
        self._can_wake = host.hosted.can_wake()
        self._command: Command | None = None
        self.json_schemas = host.json_schemas
        objects, waits = {}, None
        if host.first is not None:
            objects[FIRST] = host.first.contents.instance
            waits = host.first.contents.waits
            host.first = None
            self._classes[""] = host.classes()[0]
        self._set_state((objects, Waits(waits.state() if waits else None)))
        self._waits.key = FIRST

    def follow_rules(self) -> None:
        """Give the objects the keys of version 2, if that is the cluster version by now."""
        if not rules.current.has_records or FIRST not in self._objects:
            return

        def new_key(key: Key) -> Key | None:
            class_name = key[0] or self._host.default_class
            return (class_name, key[1]) if class_name else None

        self._waits.change_keys(new_key)
        self._objects = {new: it for key, it in self._objects.items() if (new := new_key(key))}

    def take_objects(self) -> list[Adopted]:
        """Return all objects for the driver, each with its own waits."""
        objects, self._objects, waits = self._objects, {}, self._waits.split()
        return [
            Adopted(*key, Unstored(Contents(instance, waits(key)), []))
            for key, instance in reversed(objects.items())
        ]

    def begin_entry(self, index: int, time_ms: int, clock_ms: int, is_skipped: bool) -> None:
        """Begin a log entry, or a further part of it. Timers fire with the first part only."""
        determinism.begin(index, time_ms)
        waits, self._scope.clock_ms = self._waits, max(self._scope.clock_ms, clock_ms)
        if index == waits.index:
            return
        # Timers that these calls set fire with a later entry.
        waits.index, due = index, waits.due_timers(self._scope.clock_ms)
        if is_skipped:
            _count_failure(waits, due)
            return
        waits.skips = 0
        for timer in due:
            # An earlier timer may have stopped this one.
            if waits.stop_timer(timer.number):
                draws.step = ("timer", timer.number)
                self._call_without_client(timer.key, timer.method, *timer.args, **timer.kwargs)

    def begin_reads(self, time_ms: int) -> None:
        """Begin calls that only read."""
        determinism.begin_read(time_ms)
        self._command = self._waits.key = None

    def begin_step(self, step: StepLabel) -> None:
        """Begin a step."""
        session, sequence, thread = step["session"], step["sequence"], step["thread"]
        key = None if step["class_name"] is None else self._key(step["class_name"], step["name"])
        self._waits.key = key
        self._command = key and self._host.command(session, thread, sequence, step["method"])
        draws.step = session, sequence, thread, step["method"], key

    def take_woken(self) -> list[EndedCall]:
        """Return the parked calls that have ended."""
        return [EndedCall.of(command, value) for command, value in self._waits.take_woken()]

    def wake_at(self) -> int | None:
        """Return when the next timer is due, or `None`."""
        return self._waits.wake_at()

    def method(self, method: str) -> Any:
        """Return what the step calls, or `None`. Even then, its object is created."""
        key = self._waits.key
        if method == CREATE:
            return (lambda *_, **__: False) if key in self._objects else self._init
        if key not in self._objects:
            self._objects[key] = self._create()
        return self._init if method == INIT else self._bound(key, self._objects[key], method)

    def method_for_read(self, class_name: str, name: str, method: str) -> Any:
        """Return a read-only method of an object or of a temporary one, or `None`."""
        key, hosted = self._key(class_name, name), self._classes[class_name]
        if method not in hosted.methods or not hosted.methods[method].is_read_only:
            return None
        instance = self._objects[key] if key in self._objects else hosted.create_temporary(name)
        return self._bound(key, instance, method)

    def handle_signal(self, error: BaseException) -> Signalled | None:
        """Park the call, or wake others. Return `None` if the call has failed."""
        if isinstance(error, BlockingReturn) and self._can_wake and self._command:
            self._waits.park(self._command, error, wants_json=False)
            return Signalled(is_parked=True)
        if isinstance(error, UnblockingReturn):
            return Signalled(is_parked=False, result=self._host.unblock(error))
        return None

    def remove(self, class_name: str, name: str) -> bool:
        """Remove an object. Return whether it existed."""
        self._waits.key = key = self._key(class_name, name)
        existed = self._objects.pop(key, None) is not None
        self._waits.forget_object(ObjectRemovedError(f"{name!r} was removed"))
        return existed

    def end_session(self, session: int) -> None:
        """Release the locks of a session that ended, and call the hooks of all objects."""
        self._waits.end_session(session)
        for key in [key for key in self._objects if self._classes[key[0]].has_lost_hook]:
            self._call_without_client(key, LOST_HOOK, session)

    def cancel(self, session: int, sequence: int) -> bool:
        """Cancel a parked call. Return False if it no longer waits."""
        if not self._waits.is_parked(session, sequence):
            return False
        command, key = self._waits.cancel(session, sequence), self._waits.key
        if hasattr(self._classes[key[0]].cls, CANCELLED_HOOK):
            self._call_without_client(key, CANCELLED_HOOK, command)
        return True

    def show_state(
        self, class_name: str, name: str, clock_start_ms: int, path: list[Any], offset: int
    ) -> Any:
        """Return a part of the state of an object, or `None` if there is no such object."""
        key, own = self._key(class_name, name), ObjectWaits()
        if key not in self._objects:
            return None
        own.pending = [timer for timer in self._waits.pending if timer.key == key]
        return self._host.show_state(
            Contents(self._objects[key], own), clock_start_ms, path, offset
        )

    def snapshot(self) -> Snapshot:
        """Return the dump. This runs in a forked process.

        It is the pickle of a restored state. That shows that the state can be restored, and removes
        differences that depend on its history: two equal strings may be one object only here.
        """
        pickled = pickling.dumps(self._value())
        # Hide all existing objects from `gc.get_objects`.
        gc.disable()
        gc.freeze()
        restored = self._from_value(pickle.loads(pickled))  # noqa: S301 - this process has just written the pickle
        del pickled
        has_sets = any(isinstance(each, (set, frozenset)) for each in gc.get_objects())
        return Snapshot(pickling.dumps(self._value(restored)), has_sets)

    def export(self) -> bytes:
        """Return the dump for a worker with other code."""
        return Export({}).dumps(self._value())

    def normalize(self) -> bytes:
        """Return the dump, and restore it. Sets then have the order of other replicas."""
        # It must fail for a deep state if it fails in release 2.0.
        shallow = functools.partial(pickle.dumps, protocol=pickling.PROTOCOL)
        pickled = (pickling.dumps if rules.current.has_records else shallow)(self._value())
        self._set_state(self._from_value(pickle.loads(pickled)))  # noqa: S301 - this process has just written the pickle
        return pickled

    def restore(self, pipe: int) -> None:
        """Restore a state that `snapshot` wrote on a replica of this cluster."""
        with open_pipe(pipe) as file:
            self._set_state(self._from_value(pickle.load(file)))  # noqa: S301 - a replica wrote this pickle, not a client

    def migrate(self, pipe: int, upgrade: Upgrade) -> None:
        """Restore a state that other code wrote, and adapt its objects to this code."""
        upgrade_id, time_ms, clock_ms = upgrade["id"], upgrade["time_ms"], upgrade["clock_ms"]
        if rules.current.has_records:
            # The defaults of new fields may use the time and random numbers.
            determinism.begin(upgrade_id, time_ms)
            determinism.end()
            draws.step = ("loading",)
        by_name.begin(has_hook=True)
        try:
            with open_pipe(pipe) as file:
                value: Any = pickle.load(file) if file.peek(1) else ([], Waits())  # noqa: S301
                self._set_state(self._from_value(value))
        except BaseException as error:
            raise restore_error(error, "the objects") from None
        self._host.hosted.check_version()
        samples = {name: hosted.create_separate() for name, hosted in self._classes.items()}
        self._scope.clock_ms = clock_ms
        determinism.begin(upgrade_id, time_ms)
        objects = [(key, key, each, samples[key[0]]) for key, each in self._objects.items()]
        try:
            migrate_all(self._scope, objects, self._value, can_wake=self._can_wake)
        except MigrationError as error:
            # Only the hook runs here, and no numbered migration.
            raise MigrationError(str(error).replace(A_MIGRATION, MIGRATE)) from error.__cause__

    def _key(self, class_name: str, name: str) -> Key:
        is_unnamed = class_name == self._host.default_class and FIRST in self._objects
        return "" if is_unnamed else class_name, name

    def _bound(self, key: Key, instance: Any, name: str) -> Any:
        hosted = self._classes[key[0]]
        method = hosted.methods.get(name)
        if method is None or method.is_internal:
            return None
        bound, extra = method.bind(instance, hosted.cls), {COMMAND: self._command}
        return (
            (lambda *args, **kwargs: bound(*args, **kwargs | extra))
            if method.wants_command
            else bound
        )

    def _create(self, /, *args: Any, **kwargs: Any) -> Any:
        before = self._waits.last_number
        try:
            return self._classes[self._waits.key[0]].cls(*args, **kwargs)
        except BaseException:
            self._waits.stop_timers_after(before)
            raise

    def _init(self, /, *args: Any, **kwargs: Any) -> None:
        before = self._waits.last_number
        instance = self._create(*args, **kwargs)
        error = RuntimeError("it was initialised anew while the call waited")
        self._waits.forget_object(error, before)
        self._objects[self._waits.key] = instance

    def _call_without_client(self, key: Key, method: str, /, *args: Any, **kwargs: Any) -> None:
        self._waits.key = key
        if key not in self._objects:
            return
        try:
            try:
                getattr(self._objects[key], method)(*args, **kwargs)
            except UnblockingReturn as signal:
                self._host.unblock(signal)
        except BaseException as error:
            self._host.report_failure(self._classes[key[0]].cls, key[1], method, error)

    def _set_state(self, state: State) -> None:
        self._objects, self._waits = state
        self._scope = scope.current = scope.Separate(waits=self._waits)
        self.follow_rules()

    def _value(self, state: State | None = None) -> Any:
        """Return the value to pickle. Values that several objects share stay shared."""
        (objects, waits), classes = state or (self._objects, self._waits), self._classes
        values = [(key, classes[key[0]].serializer.to_value(it)) for key, it in objects.items()]
        return values, waits

    def _from_value(self, value: Any) -> State:
        values, waits = value
        return {
            key: self._classes[key[0]].serializer.from_value(it, key[1]) for key, it in values
        }, waits


def _count_failure(waits: Waits, due: list[Timer]) -> None:
    """Drop a timer if the first steps of several entries are skipped: it may crash the workers."""
    waits.skips += bool(due)
    if waits.skips == SKIPS_MAX:
        waits.skips, waits.key = 0, due[0].key
        waits.stop_timer(due[0].number)
        message = f"dropped a call of {due[0].method} that call_later set: it crashes workers"
        sys.stderr.write(message + "\n")
