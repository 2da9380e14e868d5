"""Tells the functions of `concoord` which object they are called for.

Usually the driver knows that. But code of a hosted class also runs for objects that the driver does
not have: while they are loaded or migrated, and as samples. Those get a `Separate` scope.
"""

from __future__ import annotations

import types
from typing import TYPE_CHECKING

from concoord._host.waits import ObjectWaits

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from concoord._concoord import Running

UNCHANGEABLE = ObjectWaits()
"""The waits of code that may only read."""
UNCHANGEABLE.key = None


class Separate:
    """The current object for code that runs outside of the driver, as a `with` block.

    Without `waits`, the code may still set timers, but they never fire.
    """

    class_name = ""
    first_timer_number: Callable[[], int] | None = None
    """If this function is set, new timers are numbered upwards from its result."""
    sees_session_ends = False
    lengths: Mapping[object, int] = types.MappingProxyType({})
    """In a migration: the length of each `SortedDict` of the object, by its number."""
    _timers = 0

    def __init__(self, name: str = "", waits: ObjectWaits | None = None, clock_ms: int = 0) -> None:
        """Describe the object."""
        self.name, self._waits, self.clock_ms = name, waits, clock_ms

    @property
    def waits(self) -> ObjectWaits:
        """The parked calls, timers and locks of the object."""
        self._waits = self._waits or ObjectWaits()
        return self._waits

    def timer_number(self, last: int) -> int:
        """Return the number for a new timer. `last` is the highest one of the object."""
        if self.first_timer_number is None:
            return last + 1
        self._timers += 1
        return self.first_timer_number() + self._timers

    def __enter__(self) -> None:
        """Become the current scope."""
        global current
        self._outer, current = current, self

    def __exit__(self, *_: object) -> None:
        """Return to the scope before."""
        global current
        current = self._outer


current: Running | Separate = Separate(waits=UNCHANGEABLE)

running: Running | None = None
"""The driver, if there is one. It also decides what a separate scope may not do."""


def waits() -> ObjectWaits:
    """Return the waits of the current object."""
    return current.waits or UNCHANGEABLE


def waits_to_change(function: str) -> ObjectWaits:
    """Return the waits of the current object. Raise an error if the method may only read."""
    found = waits()
    if found.key is None:
        raise RuntimeError(
            f"{function} can only be called in methods that may change a replicated object"
        )
    return found
