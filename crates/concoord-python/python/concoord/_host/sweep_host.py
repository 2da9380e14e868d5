"""Ends the parked calls and locks of a session that has ended, and calls the hooks: the *sweep*.

It may concern any number of objects, so an entry does only part of it. Before a call changes an
object, that object's share is done. A read-only call may still see the earlier state.

The sweep may crash workers. `_host/strikes.py` finds out which part to drop.
"""

from __future__ import annotations

import itertools
import sys
from typing import TYPE_CHECKING

from concoord._concoord import Notes
from concoord._host import waits as _waits
from concoord._host.code.classes import LOST_HOOK
from concoord._host.record_host import RecordHost
from concoord._host.state.records import OBJECT, SESSION, SESSION_KEY
from concoord._host.strikes import Strikes

if TYPE_CHECKING:
    from concoord._concoord import Records
    from concoord._host.code.classes import Classes
    from concoord._host.waits import Key

SWEPT_MAX = 500
"""One step tells so many objects of a class that a session has ended."""


class SweepHost(RecordHost):
    """Objects that follow the ends of sessions, and the cancellations of calls."""

    def __init__(self, classes: Classes, records: Records) -> None:
        """Continue the sweep that the store has."""
        super().__init__(classes, records)
        self._hooked = sorted(name for name, hosted in classes.items() if hosted.has_lost_hook)
        # Any header will do, as long as all replicas use the same one.
        self._strikes = self._objects.header(min(classes)).strikes if classes else Strikes()
        self._defers_sweep = False
        self._is_ending = self._has_ending()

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

    def _drop_sweep(self, class_name: str) -> None:
        header = self._objects.header(class_name)
        if not header.ending:
            header.pending, header.sweep = [], None
            report_dropped(f"the pending calls of {class_name}.{LOST_HOOK}")
        elif header.muted is None:
            # Its locks are still released.
            header.muted = header.ending[0]
            report_dropped(f"the calls that call_when_lost set in {class_name} for a session")
        else:
            del header.ending[0]
            header.muted, self._is_ending = None, self._has_ending()
            report_dropped(f"the end of a session in {class_name}")


def report_dropped(work: str) -> None:
    """Log that work is left undone, since it crashes workers."""
    reason = f"workers crashed there {_waits.SKIPS_MAX} times in a row"
    sys.stderr.write(f"WARNING: dropped {work}: {reason}\n")
