"""Keeps the objects of a worker in its store, and tracks the one that a step is changing."""

from __future__ import annotations

import heapq
import itertools
from typing import TYPE_CHECKING, Any

from concoord._host import waits as _waits
from concoord._host.host import Host
from concoord._host.object_waits import OWN
from concoord._host.objects import Objects
from concoord._host.state import inspection
from concoord._host.state.records import LOCKED, LOST_CALL, OBJECT, Loaded
from concoord._json.results import plain_outcome

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._concoord import Records
    from concoord._host.code.classes import Classes
    from concoord._host.due_objects import DueObjects
    from concoord._host.host import Ended, Step
    from concoord._host.waits import Key, Timer


class RecordHost(Host):
    """Objects that are loaded from their records, and saved at checkpoints."""

    def __init__(self, classes: Classes, records: Records) -> None:
        """Start with the objects in the store."""
        super().__init__(classes)
        records.reset()
        self._records = records
        self._objects = Objects(classes, records)
        self.fetch = self._objects.fetch
        self.take_checkpoint_due = self._objects.take_checkpoint_due
        self._due: DueObjects | None = None
        self._with_sessions: set[Key] = set()
        """The changed objects that the end of a session may concern."""
        self._current: tuple[Key, Loaded] | None = None
        self._ended: list[Ended] = []
        self._index = self._entry = self._clock = 0
        self._removed: list[Key] = []
        """The objects that have called `remove_self`, and whose methods have not ended."""
        self._nobody = _waits.Waits()
        _waits.set_current(self._nobody)

    def exists(self, class_name: str, name: str) -> bool:
        """Return whether an object exists. This does not load it."""
        key = OBJECT + name.encode()
        changed = self._objects.changed.get((class_name, name))
        if changed is not None:
            return changed.instance is not None
        return self._records.keys(class_name, key, key, 1) == [key]

    def names(self, class_name: str, after: str | None, count: int, prefix: str = "") -> list[str]:
        """Return the first names with a prefix of the objects of a class, or those after a name."""
        start = b"" if after is None else OBJECT + after.encode() + b"\0"
        return self._objects.names(class_name, start, count, prefix)

    def _may_be_held(self, class_name: str, after: str | None) -> Iterator[str]:
        """Return the names of the objects that may have holders, in order. It reads on demand."""

        def stored(index: bytes) -> Iterator[str]:
            start = b"" if after is None else index + after.encode() + b"\0"
            return (key[1:].decode() for key in self._objects.stored_keys(class_name, index, start))

        declares = hasattr(self._classes[class_name].cls, inspection.HOLDERS_HOOK)
        changed = (name for of, name in self._with_sessions if of == class_name)
        names = heapq.merge(
            sorted(name for name in changed if after is None or name > after),
            stored(LOCKED),
            stored(LOST_CALL) if declares else (),
        )
        return (name for name, _ in itertools.groupby(names))

    def count(self, class_name: str) -> int:
        """Return the number of objects of a class."""
        return self._objects.header(class_name).count

    def show_waits(self, key: Key, clock_start_ms: int) -> dict[str, Any] | None:
        """Return the timers, holders and waiters of an object, or `None` if there is none."""
        loaded = self._objects.find(key)
        if loaded is None or loaded.instance is None:
            return None
        declared = inspection.declared_holders(loaded.instance, key[1])
        return inspection.waits(loaded.waits, clock_start_ms, declared)

    def show_held(self, after: Key | None) -> list[dict[str, Any]]:
        """Return the next objects that have holders. The end of a session concerns each of them."""
        self._leave()
        first, last_name = after or ("", None)
        keys = (
            (class_name, name)
            for class_name in sorted(it for it in self._classes if it >= first)
            for name in self._may_be_held(class_name, last_name if class_name == first else None)
        )
        page: list[dict[str, Any]] = []
        for key in keys:
            if (shown := self.show_waits(key, 0)) and shown["holders"]:
                parties = {role: shown[role] for role in ("holders", "waiters")}
                page.append(
                    {"class": key[0], "name": key[1], "waiting": shown["parked"], **parties}
                )
            if len(page) == inspection.HELD_MAX:
                break
        return page

    def save_changes(self, number: int, to: int, status: int) -> int:
        """Create a checkpoint, as `Objects.save` does."""
        self._leave()
        # A replica that starts from this checkpoint does not know what came before it.
        self._index = 0
        process = self._objects.save(number, to, status)
        self._due = None
        self._with_sessions.intersection_update(self._objects.changed)
        return process

    def saved(self, is_complete: bool, are_still_large: bool) -> None:
        """End the last checkpoint, as `Objects.saved` does."""
        self._leave()
        self._objects.saved(is_complete=is_complete, are_still_large=are_still_large)
        if not is_complete:
            self._due = None
            self._with_sessions.update(self._objects.changed)

    def _enter(self, key: Key) -> Any:
        if self._current is None or self._current[0] != key:
            self._leave()
            self._current = key, self._objects.change(key)
            _waits.set_current(self._current[1].waits)
        loaded = self._current[1]
        waits = loaded.waits
        if loaded.entry != self._entry:
            loaded.entry, loaded.version = self._entry, self._index
            loaded.last_old_timer = waits.last_number
        waits.step, waits.key, waits.clock, waits.name = None, OWN, self._clock, key[1]
        return loaded.instance

    def _resume(self, key: Key, step: Step | None) -> None:
        """Make an object the current one, in the same step."""
        self._enter(key)
        _waits.current().step = step

    def _changing(self) -> Key | None:
        """Return the object whose method is running, if that may change it."""
        if self._current is None or _waits.current() is not self._current[1].waits:
            return None
        return self._current[0]

    def _leave(self) -> None:
        """Note what the steps on the current object have done to its `Waits`."""
        if self._current is None:
            return
        (key, loaded), self._current = self._current, None
        _waits.set_current(self._nobody)
        waits = loaded.waits
        self._collect_ended(key, waits)
        if waits.has_sessions():
            self._with_sessions.add(key)
        if self._due is not None:
            self._due.update(key, loaded)

    def _collect_ended(self, key: Key, waits: _waits.Waits) -> None:
        for command, value in waits.take_ended():
            outcome = plain_outcome(value) if isinstance(command, _waits.PlainCommand) else value
            session, called = command.client.session, (*key, command.command)
            self._ended.append((session, command.clientcommandnumber, outcome, called))

    def _peek(self, key: Key) -> Any:
        loaded = self._objects.find(key)
        return None if loaded is None else loaded.instance

    def _timers(self, key: Key) -> list[Timer]:
        loaded = self._objects.find(key)
        return [] if loaded is None else inspection.timers_of(loaded.waits)

    def _replace(self, key: Key, instance: Any) -> None:
        self._objects.replace(key, instance)

    def _call_internally(
        self, key: Key, session: int | None, method: str, /, *args: Any, **kwargs: Any
    ) -> None:
        super()._call_internally(key, session, method, *args, **kwargs)
        self._finish_removals()

    def _remove(self, class_name: str, name: str) -> bool:
        return self.exists(class_name, name) and super().remove(class_name, name)

    def _finish_removals(self) -> None:
        while self._removed:
            self._remove(*self._removed.pop())
