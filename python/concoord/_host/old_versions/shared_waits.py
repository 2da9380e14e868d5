"""The parked calls, timers and owned locks of version 1, which all objects share."""

from __future__ import annotations

import bisect
import collections
from typing import TYPE_CHECKING, Any

from concoord._host.runtime import timers as timer_functions
from concoord._host.waits import OWN, WALL_CLOCK, ObjectWaits

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._host.waits import Key, Timer


class Waits(ObjectWaits):
    """The waits of all objects. `key` names the object whose method is running."""

    # Pickle writes the same `str` object only once, and release 2.0 had only one.
    __module__ = timer_functions.Command.__module__

    key: Any = None
    index = skips = 0
    """The last entry, and the count of failures of the first timer."""

    def __getstate__(self) -> tuple[Any, ...]:
        """Return what release 2.0 has stored."""
        return self.parked, self.pending, self.owned, self.last_number, self.index, self.skips

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        """Restore the result of `__getstate__`."""
        parked, timers, owned, last_number, self.index, self.skips = state
        self.restore((parked, timers, owned, {}, last_number))

    def due_timers(self, clock_ms: int) -> list[Timer]:
        """Return the timers that are due, in order."""
        return self.pending[: bisect.bisect_right(self.pending, clock_ms, key=lambda it: it.due)]

    def wake_at(self) -> int | None:
        """Return when the next timer of `call_later` is due, or `None`."""
        return self.pending[0].due if self.pending and self.pending[0].due < WALL_CLOCK else None

    def change_keys(self, new_key: Callable[[Key], Key | None]) -> None:
        """Follow the objects to new keys. For `None`, keep only the ids of their parked calls."""
        for call, parked in self.parked.items():
            key = new_key(parked.key)
            orphan = parked._replace(value=None, queue=None)
            self.parked[call] = orphan if key is None else parked._replace(key=key)
        for number, (old, owned) in list(self.owned.items()):
            if key := new_key(old):
                self.owned[number] = key, owned
            else:
                del self.owned[number], owned.__dict__["_number"]
        self.pending = [timer._replace(key=new_key(timer.key)) for timer in self.pending]
        self._stop(lambda timer: timer.key is None)

    def split(self) -> Callable[[Key], ObjectWaits]:
        """Return a function that gives each object its part."""
        parts: dict[Key, Any] = collections.defaultdict(lambda: ({}, [], {}, {}))
        for call, each in self.parked.items():
            parts[each.key][0][call] = each._replace(key=OWN)
        for timer in self.pending:
            parts[timer.key][1].append(timer._replace(key=OWN))
        for number, (key, lock) in self.owned.items():
            parts[key][2][number] = OWN, lock
        # An object may remember the number of a timer that has fired, so no number is used again.
        return lambda key: ObjectWaits((*parts[key], self.last_number))


vars(timer_functions)["Waits"] = Waits
