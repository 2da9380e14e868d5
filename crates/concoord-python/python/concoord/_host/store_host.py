"""Runs steps on the objects of a worker that has a store. A step costs the objects that it touches.

Two kinds of work may concern any number of objects: timers that are due at once, and the *sweep*
after the end of a session. An entry does only part of it. Before a call changes an object, that
object's share is done. A read-only call may still see the earlier state.

Either work may crash workers. `_host/strikes.py` finds out which part to drop.
"""

from __future__ import annotations

import functools
import itertools
import math
import pickle
import sys
from types import MethodType
from typing import TYPE_CHECKING, Any

from concoord._concoord import Notes
from concoord._host import determinism, inspection
from concoord._host import waits as _waits
from concoord._host.classes import LOST_HOOK, REMOVING_HOOK
from concoord._host.due_objects import DueObjects
from concoord._host.export import Export
from concoord._host.host import Host, removed_error
from concoord._host.migrating import migrate_all, restoring
from concoord._host.object_waits import OWN
from concoord._host.objects import Objects
from concoord._host.records import HEADER, OBJECT, SESSION, SESSION_KEY, Header, Loaded
from concoord._host.state import fork, open_pipe
from concoord._host.strikes import Strikes
from concoord._interface import INIT
from concoord._json.results import plain_outcome
from concoord._models.effort import call_budget
from concoord.exception import BlockingReturn, RefusedError, UnblockingReturn

if TYPE_CHECKING:
    from concoord._concoord import Records
    from concoord._host.classes import Classes
    from concoord._host.host import Ended, Step
    from concoord._host.object_waits import ObjectWaits
    from concoord._host.state import Pipe
    from concoord._host.waits import Key, Timer

TIMERS_MAX = 500
"""So many timers fire at the beginning of an entry. The others wait for the next one."""

SWEPT_MAX = 500
"""One step tells so many objects of a class that a session has ended."""


class StoreHost(Host):
    """The objects of a worker from version 2 on."""

    unnamed_class = None

    def __init__(self, classes: Classes, records: Records) -> None:
        """Start with the objects in the store."""
        super().__init__(classes)
        records.reset()
        self._records = records
        self._objects = Objects(classes, records)
        self.fetch = self._objects.fetch
        self.take_checkpoint_due = self._objects.take_checkpoint_due
        self._hooked = sorted(name for name, hosted in classes.items() if hosted.has_lost_hook)
        self._due: DueObjects | None = None
        self._with_sessions: set[Key] = set()
        """The changed objects that the end of a session may concern."""
        self._current: tuple[Key, Loaded] | None = None
        self._ended: list[Ended] = []
        self._index = self._entry = self._clock = 0
        # Any header will do, as long as all replicas use the same one.
        self._strikes = self._objects.header(min(classes)).strikes if classes else Strikes()
        self._defers_sweep = False
        self._quiet_until: float = 0
        """No timer is due before this time, as long as no step runs."""
        self._removed: list[Key] = []
        """The objects that have called `remove_self`, and whose methods have not ended."""
        self._has_overdue_timers = False
        self._is_ending = self._has_ending()
        self._nobody = _waits.Waits()
        _waits.set_current(self._nobody)

    def with_store(self, records: Records, keeps_objects: bool) -> StoreHost:
        """Return this host, or one that has only what the store has."""
        return self if keeps_objects else type(self)(self._classes, records)

    def adopt(self, key: Key, instance: Any, waits: ObjectWaits) -> None:
        """Take over an object that has no record yet."""
        self._objects.changed[key] = Loaded(None, waits, 0)
        self._objects.replace(key, instance)
        self._objects.report_progress(len(self._objects.changed))
        if waits.has_sessions():
            self._with_sessions.add(key)
        if method := self._classes[key[0]].lost_hook_replacement:
            self._call_internally(key, None, method)
            self._leave()

    def begin(self, index: int, time_ms: int, clock_ms: int, skips_first: bool) -> None:
        """Begin a log entry, or a further part of it. Timers fire with the first part only."""
        determinism.begin(index, time_ms)
        self._clock = max(self._clock, clock_ms)
        is_quiet, self._quiet_until = self._clock < self._quiet_until, 0
        if index == self._index:
            return
        self._index, self._entry = index, self._entry + 1
        self._has_overdue_timers, due = False, None if is_quiet else self._overdue()
        if due is not None and self._strikes != Strikes() and self._awaits_sweep(due):
            # Its share of the sweep would run before its timer, and so share the blame.
            self._has_overdue_timers, due = not skips_first, None
        self._defers_sweep = due is not None and self._strikes.timers > 0
        if skips_first:
            if due is not None and self._strikes.blame_timer():
                self._drop_timer(due)
            return
        self._strikes.timers = 0
        if due is not None:
            self._fire_timers(due)

    def _fire_timers(self, due: Key | None) -> None:
        for _ in range(TIMERS_MAX):
            if due is None:
                return
            if not self._fire_next(due):
                break
            due = self._overdue()
        self._has_overdue_timers = True

    def begin_read(self, time_ms: int, /) -> None:
        """Begin calls that only read."""
        self._leave()
        super().begin_read(time_ms)

    def begin_step(self, step: Step, /) -> Any:
        """Begin a step. Each call passes here, so the usual case calls no further method.

        Return the bound method if it is plain and its object exists, and otherwise `None`.
        """
        call_budget.steps = 0
        if self._removed:
            self._finish_removals()
        key, method = step[4], None
        if key is not None:
            if self._is_ending or self._has_overdue_timers or self._hooked:
                self._do_share_of(key)
            current = self._current
            if current is None or current[0] != key or current[1].entry != self._entry:
                instance = self._enter(key)
                _waits.current().step = step
            else:
                instance, current[1].waits.step = current[1].instance, step
            function = self._classes[key[0]].plain.get(step[3])
            if function is not None and instance is not None:
                method = MethodType(function, instance)
        # Random numbers depend on the step only, so that they don't change if another step of the
        # entry is skipped, or was executed by an earlier worker.
        self._draws.step = step
        return method

    def _do_share_of(self, key: Key) -> None:
        self._end_pending_sessions(key)
        while self._has_overdue_timers and self._fire_next(key):
            pass
        self._call_lost_hook(key)

    def method(self, class_name: str, name: str, method: str) -> Any:
        """Return a method of the object of this step. Its call creates the object, if need be."""
        hosted = self._classes[class_name]
        # The log contains a read if that acknowledges replies.
        if method in hosted.changing_nothing:
            return self.method_for_read(class_name, name, method)
        if self._current is None or self._current[1].instance is None or method == INIT:
            # The arguments are not decoded yet. If they are refused, nothing may be created.
            is_known = method in hosted.callables or method == INIT
            call = functools.partial(self._create_and_call, (class_name, name), method)
            return call if is_known else None
        return hosted.method(self._current[1].instance, method)

    def _create_and_call(self, key: Key, method: str, /, *args: Any, **kwargs: Any) -> Any:
        try:
            function = super().method(*key, method)
        except (BlockingReturn, UnblockingReturn) as error:
            message = f"the constructor of {key[0]} can't raise {type(error).__name__}"
            raise RuntimeError(message) from error
        return function(*args, **kwargs)

    def take_ended(self) -> list[Ended]:
        """Return the parked calls that ended."""
        if self._removed:
            self._finish_removals()
        if self._current is not None:
            self._collect_ended(self._current[0], self._current[1].waits)
        ended, self._ended = self._ended, []
        return ended

    def wake_at(self) -> int | None:
        """Return when the next `wake` is due, or `None`."""
        if self._removed:
            self._finish_removals()
        first = self._first_due()
        self._quiet_until = math.inf if first is None else first[0]
        # The leader proposes one entry for each time that it is told.
        is_overdue = self._has_overdue_timers and self._quiet_until <= self._clock
        if is_overdue or self._is_ending or (self._hooked and self._next_swept()):
            return self._clock + 1
        return None if first is None else first[0]

    def end_session(self, session: int) -> None:
        """Drop the parked calls of a session that ended, release its locks, and call the hooks."""
        # After a strike, leave the work of earlier sessions to `wake`: it might crash this step.
        is_safe = not self._strikes.sweep
        for class_name in self._classes:
            header = self._objects.header(class_name)
            if (header.ending and not is_safe) or not self._end_session_in(class_name, session):
                self._end_later(class_name, session)
        self._add_pending(session)
        for class_name in self._hooked if is_safe else ():
            if len(self._objects.header(class_name).pending) == 1:
                self._sweep(class_name)

    def wake(self) -> None:
        """Do the next part of the work that ended sessions have left, in one class."""
        class_name = None if self._defers_sweep else self._next_swept()
        if class_name is None:
            return
        header = self._objects.header(class_name)
        if not header.ending:
            self._sweep(class_name)
        elif self._end_session_in(class_name, header.ending[0]):
            del header.ending[0]
            header.muted, self._is_ending = None, self._has_ending()
        self._strikes.sweep = 0

    def skip_sweep(self, session: int | None) -> None:
        """Take the place of `end_session` or `wake`, at which workers have crashed."""
        if session is not None:
            for each in self._classes:
                self._end_later(each, session)
            self._add_pending(session)
            return
        class_name = None if self._defers_sweep else self._next_swept()
        if class_name is not None and self._strikes.blame_sweep():
            self._drop_sweep(class_name)

    def _end_later(self, class_name: str, session: int) -> None:
        self._objects.header(class_name).ending.append(session)
        self._is_ending = True

    def _add_pending(self, session: int) -> None:
        for class_name in self._hooked:
            # A replaced hook still finishes what was pending at an upgrade.
            if not self._classes[class_name].lost_hook_replacement:
                header = self._objects.header(class_name)
                header.ended += 1
                header.pending.append(session)

    def _next_swept(self) -> str | None:
        """Return the class in which `wake` continues. Locks come before hooks."""
        header = self._objects.header
        ending = (name for name in sorted(self._classes) if self._is_ending and header(name).ending)
        pending = (name for name in self._hooked if header(name).pending)
        return next(itertools.chain(ending, pending), None)

    def _sweep(self, class_name: str) -> None:
        """Call `__concoord_lost__` of the next objects of a class."""
        header = self._objects.header(class_name)
        if not header.pending:
            return
        sessions, start = header.sweep or (len(header.pending), b"")
        names = self._objects.names(class_name, start, SWEPT_MAX)
        self._objects.fetch((class_name, name) for name in names)
        for name in names:
            self._end_pending_sessions((class_name, name))
            self._call_lost_hook((class_name, name))
        if len(names) == SWEPT_MAX:
            header.sweep = sessions, OBJECT + names[-1].encode() + b"\0"
        else:
            header.sweep, header.pending = None, header.pending[sessions:]

    def cancel(self, session: int, sequence: int) -> bool:
        """Cancel a parked call. Return False if it no longer waits."""
        prefix = SESSION_KEY.pack(SESSION, session, sequence)
        for key in [key for name in self._classes for key in self._objects_of(name, prefix)]:
            self._end_pending_sessions(key)
            found = self._objects.find(key)
            if found is not None and found.waits.is_parked(session, sequence):
                self._enter(key)
                parked = found.waits.cancel(session, sequence)
                if parked is not None:
                    Notes.add_cancellation(key, parked.command.command, session, sequence)
                    self._cancelled(key, parked)
                return True
        return False

    def remove(self, class_name: str, name: str) -> bool:
        """Remove an object for a client. Return whether it existed."""
        key = class_name, name
        if class_name in self._classes and hasattr(self._classes[class_name].cls, REMOVING_HOOK):
            instance, emitted = self._peek(key), len(self.outbox)
            try:
                if instance is not None:
                    self._call_removing_hook(key)
            except BaseException as error:
                if type(error) is RefusedError:
                    raise
                # A broken object must not be able to stay for ever.
                del self.outbox[emitted:]
                self._report_failure(key, instance, REMOVING_HOOK, error)
        return self._remove(*key)

    def _call_removing_hook(self, key: Key) -> None:
        # Without a step, the hook can't make the client wait.
        hook = getattr(self._enter(key), REMOVING_HOOK)
        try:
            hook()
        except UnblockingReturn as error:
            _waits.current().blocking_outcome(error)

    def _remove(self, class_name: str, name: str) -> bool:
        return self.exists(class_name, name) and super().remove(class_name, name)

    def remove_class(self, class_name: str) -> None:
        """End the calls that were parked at the objects of a class that an upgrade has removed."""
        for key in self._objects.stored_keys(class_name, SESSION):
            _, session, sequence = SESSION_KEY.unpack_from(key)
            if sequence:
                name = key[SESSION_KEY.size :].decode()
                self._ended.append((session, sequence, removed_error(name), (class_name, name, "")))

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
        keys = set(self._with_sessions)
        for class_name in self._classes:
            stored = self._objects.stored_keys(class_name, SESSION)
            owned = (key for key in stored if not SESSION_KEY.unpack_from(key)[2])
            keys.update((class_name, key[SESSION_KEY.size :].decode()) for key in owned)
        page: list[dict[str, Any]] = []
        for key in sorted(it for it in keys if after is None or it > after):
            if (shown := self.show_waits(key, 0)) and shown["holders"]:
                parties = {role: shown[role] for role in ("holders", "waiters")}
                page.append(
                    {"class": key[0], "name": key[1], "waiting": shown["parked"], **parties}
                )
            if len(page) == inspection.HELD_MAX:
                break
        return page

    def count(self, class_name: str) -> int:
        """Return the number of objects of a class."""
        return self._objects.header(class_name).count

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

    def export_page(
        self, class_name: str, names: list[str], renamed: dict[str, str], to: int, status: int
    ) -> int:
        """Write the stored records of some objects for a worker with other code, in a process."""
        keys = [HEADER, *(OBJECT + name.encode() for name in names)]
        found: list[tuple[int, bytes] | None] = []
        while len(found) < len(keys):
            found += self._records.get_stored(class_name, keys[len(found) :])
        hosted = self._classes[class_name]
        classes = {self._classes[old].cls: new for old, new in renamed.items()}

        def exported(name: str, record: tuple[int, bytes]) -> tuple[int, bytes, set[str]]:
            with determinism.Apart(), _waits.separate(name):
                old = Loaded.load(hosted, name, record[1])
                pickled = Export(old.value(hosted), classes).dumps()
                methods = {timer.method for timer in old.waits.timers}
                return record[0], pickled, {it for it in methods if not hasattr(old.instance, it)}

        def write(pipe: Pipe) -> None:
            header, *objects = found
            page = {
                name: it and exported(name, it) for name, it in zip(names, objects, strict=True)
            }
            pipe.write(pickle.dumps((renamed.get(class_name, class_name), header, page)))

        return fork(write, to, status)

    def migrate(self, pipe: int, migration: tuple[int, int, int]) -> None:
        """Replace the objects of a page that `export_page` has written by migrated ones.

        `migration` contains the id of the upgrade, its time, and its log time.
        """
        upgrade, time_ms, clock_ms = migration
        with open_pipe(pipe) as file:
            class_name, old_header, page = pickle.load(file)  # noqa: S301 - from this replica
        hosted = self._classes[class_name]
        sample = hosted.create_separate()
        self._objects.fetch((class_name, name) for name in page)
        for name, record in page.items():
            key, new = (class_name, name), None
            if record is not None:
                # The defaults of new fields may use the time and random numbers.
                determinism.begin(upgrade, time_ms)
                determinism.end()
                self._draws.step, _waits.current().name = ("loading", key), name
                with restoring(f"the {hosted.cls.__name__} object {name!r:.200}"):
                    new = Loaded.load(hosted, name, record[1])
                new.version, new.waits.clock, new.waits.name = record[0], clock_ms, name
                _waits.set_current(new.waits)
                determinism.begin(upgrade, time_ms)
                objects = [(key, OWN, new.instance, sample)]
                state = functools.partial(new.value, hosted)
                migrate_all(objects, state, record[2], can_wake=self.passes_commands)
                _waits.set_current(self._nobody)
            self._objects.overwrite(key, new)
        header, old = self._objects.header(class_name), Header.load(old_header)
        header.ended, header.ending, header.muted = old.ended, old.ending, old.muted
        header.last_token = old.last_token
        if hosted.has_lost_hook:
            header.pending, header.sweep = old.pending, old.sweep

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

    def _finish_removals(self) -> None:
        while self._removed:
            self._remove(*self._removed.pop())

    def _objects_of(self, class_name: str, prefix: bytes) -> list[Key]:
        """Return the objects of the first keys with that prefix in the index of sessions.

        Which objects count as changed depends on when a checkpoint ends. The result does not.
        """
        self._leave()
        changed = self._objects.changed
        stored = (
            key
            for key in self._objects.stored_keys(class_name, prefix)
            if (class_name, key[SESSION_KEY.size :].decode()) not in changed
        )
        keys = list(itertools.islice(stored, SWEPT_MAX))
        for of, name in self._with_sessions:
            if of == class_name:
                own = changed[of, name].keys(name.encode())
                keys += (key for key in own if key.startswith(prefix))
        return [(class_name, key[SESSION_KEY.size :].decode()) for key in sorted(keys)[:SWEPT_MAX]]

    def _end_session_in(self, class_name: str, session: int) -> bool:
        """End a session in its next objects of a class. Return whether none is left."""
        keys = self._objects_of(class_name, SESSION_KEY.pack(SESSION, session, 0)[:-8])
        self._objects.fetch(keys)
        # A session that has just ended comes after those in `ending`. One in `ending` must not run
        # the work of later ones, which may crash workers.
        is_latest = session not in self._objects.header(class_name).ending
        for key in sorted(set(keys)):
            if is_latest:
                self._end_pending_sessions(key)
            self._end_session_at(key, session)
        return len(keys) < SWEPT_MAX

    def _end_session_at(self, key: Key, session: int) -> None:
        found = self._objects.find(key)
        if found is None or all(each != session for each, _ in found.waits.sessions()):
            return
        self._enter(key)
        waits = found.waits
        Notes.add_session_end(key, session)
        waits.end_session(session)
        is_muted = session == self._objects.header(key[0]).muted
        for call in [] if is_muted else waits.lost_calls(session):
            # An earlier call may have cancelled this one.
            if waits.stop_timer(call.number):
                self._draws.step = ("timer", key, call.number)
                self._fire(key, call, session)
        # A call that sets itself again must not keep the session from ending.
        for call in waits.lost_calls(session):
            waits.stop_timer(call.number)

    def _end_pending_sessions(self, key: Key) -> None:
        """Nothing may run on an object that still has calls or locks of an ended session."""
        if self._is_ending:
            for session in self._objects.header(key[0]).ending:
                self._end_session_at(key, session)

    def _awaits_sweep(self, key: Key) -> bool:
        found, ending = self._objects.find(key), self._objects.header(key[0]).ending
        return found is not None and any(it in ending for it, _ in found.waits.sessions())

    def _has_ending(self) -> bool:
        return any(self._objects.header(name).ending for name in self._classes)

    def _first_due(self) -> tuple[int, Key] | None:
        if self._due is None:
            self._due = DueObjects(self._objects, self._classes)
        elif self._current is not None:
            self._due.update(*self._current)
        return self._due.first()

    def _overdue(self) -> Key | None:
        """Return the object whose timer must fire next, if that is due."""
        first = self._first_due()
        return first[1] if first is not None and first[0] <= self._clock else None

    def _fire_next(self, key: Key) -> bool:
        """Fire the first timer of an object, if that is due. Return whether it was."""
        self._end_pending_sessions(key)
        self._enter(key)
        loaded = self._objects.changed[key]
        timer = loaded.waits.first_timer()
        # A timer never fires with the entry that has set it. Otherwise a method that calls itself
        # after 0 seconds would never end.
        if timer is None or timer.due > self._clock or timer.number > loaded.last_old_timer:
            return False
        loaded.waits.stop_timer(timer.number)
        self._draws.step = ("timer", key, timer.number)
        self._fire(key, timer)
        return True

    def _call_lost_hook(self, key: Key) -> None:
        """Call `__concoord_lost__` of an object for the sessions that it has not seen end."""
        header = self._objects.header(key[0])
        loaded = self._objects.find(key) if header.pending else None
        if loaded is None or loaded.sessions_seen == header.ended:
            return
        unseen = header.pending[-(header.ended - loaded.sessions_seen) :]
        self._enter(key)
        loaded.sessions_seen = header.ended
        for session in unseen:
            self._draws.step = ("lost", key, session)
            self._call_internally(key, session, LOST_HOOK, session)

    def _drop_timer(self, key: Key) -> None:
        self._enter(key)
        timer = _waits.current().timers[0]
        _waits.current().stop_timer(timer.number)
        _report_dropped(f"a call of {timer.method} that call_later set")

    def _drop_sweep(self, class_name: str) -> None:
        header = self._objects.header(class_name)
        if not header.ending:
            header.pending, header.sweep = [], None
            _report_dropped(f"the pending calls of {class_name}.{LOST_HOOK}")
        elif header.muted is None:
            # Its locks are still released.
            header.muted = header.ending[0]
            _report_dropped(f"the calls that call_when_lost set in {class_name} for a session")
        else:
            del header.ending[0]
            header.muted, self._is_ending = None, self._has_ending()
            _report_dropped(f"the end of a session in {class_name}")


def _report_dropped(work: str) -> None:
    reason = f"workers crashed there {_waits.SKIPS_MAX} times in a row"
    sys.stderr.write(f"WARNING: dropped {work}: {reason}\n")
