"""The objects of a worker in protocol version 1.

All are in memory, share one `Waits`, and are saved as one block. Each worker has an object of its
first class from the start, and leaves the name of that class out of its key. If it is the default
class, all its objects have such keys. If not, no call can reach that one object.

Every worker starts in this form, since it does not know the cluster version yet.
"""

from __future__ import annotations

import gc
import pickle
import sys
from typing import TYPE_CHECKING, Any

from concoord._host import version
from concoord._host import waits as _waits
from concoord._host.code.classes import LOST_HOOK, Classes
from concoord._host.host import Host
from concoord._host.migration.export import Export
from concoord._host.migration.procedure import migrate_all, restoring
from concoord._host.object_waits import ObjectWaits
from concoord._host.runtime import determinism
from concoord._host.state import pickling
from concoord._host.state.serializer import fork, open_pipe
from concoord._host.transactions import TransactionHost

if TYPE_CHECKING:
    from concoord._concoord import Records
    from concoord._host.host import Ended, Step
    from concoord._host.state.serializer import Pipe
    from concoord._host.waits import Key, Timer, Waits

FIRST: Key = ("", "")
"""The key of that first object. A state has the keys of version 1 if it has this one."""

State = tuple[dict[Any, Any], Any]
"""All objects by their keys, in the order in which they were created, and the `Waits`."""


class BlockHost(Host):
    """The objects of a worker until it has a store."""

    def __init__(self) -> None:
        """Start without classes."""
        super().__init__(Classes())
        self._objects: dict[Key, Any] = {}
        self._default_class: str | None = None

    def load(
        self, names: list[str], sources: dict[str, bytes] | None, default_class: str
    ) -> tuple[list[Any], dict[str, str], dict[str, bytes], list[str]]:
        """Load the classes as `Classes.load` does, and keep the first object. Add the warnings."""
        self._default_class = default_class if names[:1] == [default_class] else None
        _waits.current().key = FIRST
        first, code = self._classes.load(names, sources)
        # Who has stored the code was warned already.
        warnings = self._classes.warnings() if sources is None else []
        if names:
            self._classes[""] = self._classes[names[0]]
            self._objects[FIRST] = first
        self.passes_commands = any(hosted.with_command for hosted in self._classes.values())
        return *code, warnings

    def with_store(self, records: Records, keeps_objects: bool) -> TransactionHost:
        """Return the host that replaces this one."""
        self.set_version(max(version.current, version.V2))
        self._classes.pop("", None)
        waits = ObjectWaits.split(_waits.current())
        host = TransactionHost(self._classes, records)
        while keeps_objects and self._objects:
            key, instance = self._objects.popitem()
            host.adopt(key, instance, waits(key))
        return host

    def set_version(self, version: int, /) -> None:
        """Follow the rules of this cluster version from now on."""
        super().set_version(version)
        self._convert_keys()

    @property
    def unnamed_class(self) -> str | None:
        """The class that is the empty string in keys, as long as they are those of version 1."""
        return self._default_class if FIRST in self._objects else None

    def begin(self, index: int, time_ms: int, clock_ms: int, skips_first: bool) -> None:
        """Begin a log entry, or a further part of it. Fire the timers that are due.

        An entry may arrive in several parts, divided differently on each replica. So timers fire
        with the first part only. None fires if the first step of the entry is skipped.
        """
        determinism.begin(index, time_ms)
        waits = _waits.current()
        waits.clock = max(waits.clock, clock_ms)
        if index == waits.index:
            return
        # Timers that these calls set fire with a later entry. Otherwise a method that calls itself
        # after 0 seconds would never end.
        waits.index, due = index, waits.due_timers()
        if skips_first:
            _suspect(waits, due)
            return
        waits.skips = 0
        for timer in due:
            waits.key = timer.key
            # An earlier timer may have stopped this one.
            if waits.stop_timer(timer.number):
                self._draws.step = ("timer", timer.number)
                self._fire(timer.key, timer)

    def begin_step(self, step: Step, /) -> None:
        """Begin a step."""
        # Random numbers depend on the step only, so that they don't change if another step of the
        # entry is skipped, or was executed by an earlier worker.
        self._draws.step = step
        waits = _waits.current()
        waits.step, waits.key = step, step[4]

    def take_ended(self) -> list[Ended]:
        """Return the parked calls that ended."""
        ended = _waits.current().take_ended()
        return [(it.client.session, it.clientcommandnumber, value, None) for it, value in ended]

    def wake_at(self) -> int | None:
        """Return when the next timer is due, or `None`."""
        return _waits.current().wake_at()

    def wake(self) -> None:
        """Do nothing: the timers have fired in `begin`."""

    def skip_sweep(self, session: int | None) -> None:
        """Do nothing, as for any skipped step."""

    def end_session(self, session: int) -> None:
        """Release the locks of a session that ended, and call the hooks of all objects."""
        _waits.current().end_session(session)
        for key in [key for key in self._objects if self._classes[key[0]].has_lost_hook]:
            self._call_internally(key, session, LOST_HOOK, session)

    def cancel(self, session: int, sequence: int) -> bool:
        """Cancel a parked call. Return False if it no longer waits."""
        parked = _waits.current().cancel(session, sequence)
        if parked is not None:
            self._cancelled(parked.key, parked)
        return parked is not None

    def snapshot(self, to: int, status: int) -> int:
        """Pickle the state into a pipe, in a forked process. Return the id of the process.

        The process pickles the state, restores it, and writes a pickle of the restored objects:

        - This shows that the state can be restored.
        - It removes differences that depend on the history of the objects. For example, two equal
          strings may be one object here and two objects on another replica.
        - It finds out whether the objects contain sets: those are among the restored objects.
        """

        def write(pipe: Pipe) -> bool:
            pickled = pickling.dumps(self._to_value(self._state()))
            # Hide all existing objects from `gc.get_objects`.
            gc.disable()
            gc.freeze()
            restored = self._from_value(pickle.loads(pickled))  # noqa: S301 - pickled here
            del pickled
            has_sets = any(isinstance(each, (set, frozenset)) for each in gc.get_objects())
            pipe.write(pickling.dumps(self._to_value(restored)))
            return has_sets

        return fork(write, to, status)

    def export(self, to: int, status: int) -> int:
        """Write the state like `snapshot`, for a worker with other code."""
        return fork(
            lambda pipe: pipe.write(Export(self._to_value(self._state()), {}).dumps()), to, status
        )

    def normalize(self, to: int, status: int) -> int:
        """Replace the objects by restored ones, and write their state like `snapshot`.

        Sets then have the same order here as on replicas that restore this state.
        """
        value = self._to_value(self._state())
        # A checkpoint reorders sets. So it must fail for a deep state if it fails on 2.0.
        is_old = version.current < version.V2
        pickled = pickle.dumps(value, pickling.PROTOCOL) if is_old else pickling.dumps(value)
        del value
        self._set_state(self._from_value(pickle.loads(pickled)))  # noqa: S301 - pickled here
        return fork(lambda pipe: pipe.write(pickled), to, status)

    def restore(self, pipe: int) -> None:
        """Restore a state that `snapshot` wrote on a replica of this cluster."""
        with open_pipe(pipe) as file:
            self._set_state(self._from_value(pickle.load(file)))  # noqa: S301 - from a replica

    def migrate(self, pipe: int, migration: tuple[int, int, int]) -> None:
        """Restore a state that other code wrote, and adapt its objects to this code.

        `migration` contains the id of the upgrade, its time, and its log time.
        """
        upgrade, time_ms, clock_ms = migration
        if version.current >= version.V2:
            # The defaults of new fields may use the time and random numbers.
            determinism.begin(upgrade, time_ms)
            determinism.end()
            self._draws.step = ("loading",)
        with restoring(), open_pipe(pipe) as file:
            value: Any = pickle.load(file) if file.peek(1) else ([], _waits.Waits())  # noqa: S301
            self._set_state(self._from_value(value))
        samples = {name: hosted.create_separate() for name, hosted in self._classes.items()}
        _waits.current().clock = clock_ms
        determinism.begin(upgrade, time_ms)
        objects = [(key, key, each, samples[key[0]]) for key, each in self._objects.items()]
        migrate_all(objects, lambda: self._to_value(self._state()), can_wake=self.passes_commands)

    def _enter(self, key: Key) -> Any:
        _waits.current().key = key
        return self._objects.get(key)

    def _peek(self, key: Key) -> Any:
        return self._objects.get(key)

    def _timers(self, key: Key) -> list[Timer]:
        return [timer for timer in _waits.current().timers if timer.key == key]

    def _replace(self, key: Key, instance: Any) -> None:
        if instance is None:
            self._objects.pop(key, None)
        else:
            self._objects[key] = instance

    def _state(self) -> State:
        return self._objects, _waits.current()

    def _set_state(self, state: tuple[dict[Key, Any], Waits]) -> None:
        self._objects = state[0]
        _waits.set_current(state[1])
        self._convert_keys()

    def _to_value(self, state: State) -> Any:
        """Return the value to pickle. Values that several objects share stay shared."""
        objects, waits = state
        classes = self._classes
        return [
            (key, classes[key[0]].serializer.to_value(it)) for key, it in objects.items()
        ], waits

    def _from_value(self, value: Any) -> State:
        values, waits = value
        return {
            key: self._classes[key[0]].serializer.from_value(it, key[1]) for key, it in values
        }, waits

    def _convert_keys(self) -> None:
        """Give the objects the keys of version 2, if that is the cluster version."""
        if version.current < version.V2 or FIRST not in self._objects:
            return

        def new_key(key: Key) -> Key | None:
            class_name = key[0] or self._default_class
            return (class_name, key[1]) if class_name else None

        _waits.current().change_keys(new_key)
        self._objects = {new: it for key, it in self._objects.items() if (new := new_key(key))}


def _suspect(waits: Waits, due: list[Timer]) -> None:
    """Drop a timer if the first steps of several entries are skipped: it may crash the workers."""
    waits.skips += bool(due)
    if waits.skips == _waits.SKIPS_MAX:
        waits.skips, waits.key = 0, due[0].key
        waits.stop_timer(due[0].number)
        message = f"dropped a call of {due[0].method} that call_later set: it crashes workers"
        sys.stderr.write(message + "\n")
