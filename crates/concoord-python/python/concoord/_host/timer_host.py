"""Fires the timers that are due at the beginning of a log entry.

Any number may be due at once, so an entry fires only some. Before a call changes an object, the
rest of its own are fired. A read-only call may still see the earlier state.

A timer of `call_later` follows log time, and one of `call_at` wall clock time. Each entry has both.
The leader waits only for log time, so it is told to look at the wall clock now and then.

A timer may crash workers. `_host/strikes.py` finds out which one to drop.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from concoord._host import waits as _waits
from concoord._host.due_objects import DueObjects
from concoord._host.runtime import determinism
from concoord._host.strikes import Strikes
from concoord._host.sweep_host import SweepHost, report_dropped
from concoord._host.waits import WALL_CLOCK

if TYPE_CHECKING:
    from concoord._concoord import Records
    from concoord._host.code.classes import Classes
    from concoord._host.waits import Key, Timer

TIMERS_MAX = 500
"""So many timers fire at the beginning of an entry. The others wait for the next one."""

CHECK_MS_MIN, CHECK_MS_MAX = 10, 10_000
"""The limits of a wait for the wall clock. That may stand still, or jump after an outage."""


class TimerHost(SweepHost):
    """Objects whose timers fire."""

    def __init__(self, classes: Classes, records: Records) -> None:
        """Start with the timers in the store."""
        super().__init__(classes, records)
        self._wall_clock = WALL_CLOCK
        self._quiet_until: tuple[float, float] = 0, 0
        """No timer is due before these times of the two clocks, as long as no step runs."""
        self._has_overdue_timers = False

    def begin(self, index: int, time_ms: int, clock_ms: int, skips_first: bool) -> None:
        """Begin a log entry, or a further part of it. Timers fire with the first part only."""
        determinism.begin(index, time_ms)
        self._clock, self._wall_clock = max(self._clock, clock_ms), WALL_CLOCK + time_ms
        is_quiet, self._quiet_until = self._is_quiet(), (0, 0)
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

    def wake_at(self) -> int | None:
        """Return when the next `wake` is due, or `None`."""
        if self._removed:
            self._finish_removals()
        later, dated = self._first_due()
        self._quiet_until = later[0] if later else math.inf, dated[0] if dated else math.inf
        # The leader proposes one entry for each time that it is told.
        is_overdue = self._has_overdue_timers and not self._is_quiet()
        if is_overdue or self._is_ending or (self._hooked and self._next_swept()):
            return self._clock + 1
        if dated is None:
            return None if later is None else later[0]
        check = self._clock + min(max(CHECK_MS_MIN, self._remaining_ms(dated[0])), CHECK_MS_MAX)
        return check if later is None else min(check, later[0])

    def _is_quiet(self) -> bool:
        return self._clock < self._quiet_until[0] and self._wall_clock < self._quiet_until[1]

    def _remaining_ms(self, due: int) -> int:
        return due - (self._clock if due < WALL_CLOCK else self._wall_clock)

    def _fire_timers(self, due: Key | None) -> None:
        for _ in range(TIMERS_MAX):
            if due is None:
                return
            if not self._fire_next(due):
                break
            due = self._overdue()
        self._has_overdue_timers = True

    def _first_due(self) -> tuple[tuple[int, Key] | None, ...]:
        """Return the next timer of `call_later` and of `call_at`: its time and its object."""
        if self._due is None:
            self._due = DueObjects(self._objects, self._classes)
        elif self._current is not None:
            self._due.update(*self._current)
        return self._due.first(by_wall_clock=False), self._due.first(by_wall_clock=True)

    def _overdue(self) -> Key | None:
        """Return the object whose timer must fire next, if that is due."""
        firsts = [(self._remaining_ms(due), key) for due, key in filter(None, self._first_due())]
        return min(firsts)[1] if firsts and min(firsts)[0] <= 0 else None

    def _due_timer(self, key: Key) -> Timer | None:
        """Return the timer of an object that must fire next, if that is due."""
        found = self._objects.find(key)
        timers = [] if found is None else found.waits.first_timers()
        due = (timer for timer in timers if self._remaining_ms(timer.due) <= 0)
        return min(due, key=lambda it: (self._remaining_ms(it.due), it.number), default=None)

    def _fire_next(self, key: Key) -> bool:
        """Fire the first timer of an object, if that is due. Return whether it was."""
        self._end_pending_sessions(key)
        self._enter(key)
        loaded, timer = self._objects.changed[key], self._due_timer(key)
        # A timer never fires with the entry that has set it. Otherwise a method that calls itself
        # after 0 seconds would never end.
        if timer is None or timer.number > loaded.last_old_timer:
            return False
        loaded.waits.stop_timer(timer.number)
        self._draws.step = ("timer", key, timer.number)
        self._fire(key, timer)
        return True

    def _drop_timer(self, key: Key) -> None:
        self._enter(key)
        if timer := self._due_timer(key):
            _waits.current().stop_timer(timer.number)
            setter = "call_later" if timer.due < WALL_CLOCK else "call_at"
            report_dropped(f"a call of {timer.method} that {setter} set")
