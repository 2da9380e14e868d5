"""Finds the object whose timer is due next, without loading the others."""

from __future__ import annotations

import heapq
import itertools
from typing import TYPE_CHECKING

from concoord._host.state.records import DUE, DUE_KEY
from concoord._host.waits import WALL_CLOCK

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from concoord._host.objects import Objects
    from concoord._host.state.records import Loaded
    from concoord._host.waits import Key

FIRST_WALL_KEY = DUE_KEY.pack(DUE, WALL_CLOCK)


class DueObjects:
    """Merges the indexes in the store with the changed objects. It lasts until a checkpoint."""

    def __init__(self, objects: Objects, class_names: Iterable[str]) -> None:
        """Start with the first timer of each class, and those of the changed objects."""
        self._objects = objects
        self._heaps: tuple[list[tuple[int, Key, bool]], ...] = [], []
        """For log time and for wall clock time: a time, an object, and whether this comes from the
        store. It may be outdated."""
        self._stored: dict[str, tuple[Iterator[bytes], ...]] = {}
        for name in class_names:
            self._stored[name] = (
                itertools.takewhile(lambda it: it < FIRST_WALL_KEY, objects.stored_keys(name, DUE)),
                objects.stored_keys(name, DUE, FIRST_WALL_KEY),
            )
            self._read_next(name, by_wall_clock=False)
            self._read_next(name, by_wall_clock=True)
        for key, loaded in objects.changed.items():
            loaded.dues = ()
            self.update(key, loaded)

    def update(self, key: Key, loaded: Loaded) -> None:
        """Follow the timers of a changed object."""
        before, loaded.dues = loaded.dues, ()
        for due, *_ in loaded.waits.first_timers():
            loaded.dues += (due,)
            if due not in before:
                heapq.heappush(self._heaps[due >= WALL_CLOCK], (due, key, False))

    def first(self, *, by_wall_clock: bool) -> tuple[int, Key] | None:
        """Return the time of the next timer of a clock, and its object."""
        heap = self._heaps[by_wall_clock]
        while heap:
            due, key, is_stored = heap[0]
            changed = self._objects.changed.get(key)
            if is_stored if changed is None else not is_stored and due in changed.dues:
                return due, key
            heapq.heappop(heap)
            if is_stored:
                self._read_next(key[0], by_wall_clock=by_wall_clock)
        return None

    def _read_next(self, class_name: str, *, by_wall_clock: bool) -> None:
        key = next(self._stored[class_name][by_wall_clock], None)
        if key is not None:
            _, due = DUE_KEY.unpack_from(key)
            name = key[DUE_KEY.size :].decode()
            heapq.heappush(self._heaps[by_wall_clock], (due, (class_name, name), True))
