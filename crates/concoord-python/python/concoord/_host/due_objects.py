"""Finds the object whose timer is due next, without loading the others."""

from __future__ import annotations

import heapq
from typing import TYPE_CHECKING

from concoord._host.records import DUE, DUE_KEY

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from concoord._host.objects import Objects
    from concoord._host.records import Loaded
    from concoord._host.waits import Key


class DueObjects:
    """Merges the indexes in the store with the changed objects. It lasts until a checkpoint."""

    def __init__(self, objects: Objects, class_names: Iterable[str]) -> None:
        """Start with the first timer of each class, and those of the changed objects."""
        self._objects = objects
        self._stored: dict[str, Iterator[bytes]] = {
            name: objects.stored_keys(name, DUE) for name in class_names
        }
        self._heap: list[tuple[int, Key, bool]] = []
        """A time, an object, and whether this comes from the store. It may be outdated."""
        for name in self._stored:
            self._read_next(name)
        for key, loaded in objects.changed.items():
            loaded.due = None
            self.update(key, loaded)

    def update(self, key: Key, loaded: Loaded) -> None:
        """Follow the timers of a changed object."""
        due = loaded.waits.wake_at()
        if due is not None and due != loaded.due:
            heapq.heappush(self._heap, (due, key, False))
        loaded.due = due

    def first(self) -> tuple[int, Key] | None:
        """Return the time of the next timer, and its object."""
        while self._heap:
            due, key, is_stored = self._heap[0]
            changed = self._objects.changed.get(key)
            if is_stored if changed is None else not is_stored and changed.due == due:
                return due, key
            heapq.heappop(self._heap)
            if is_stored:
                self._read_next(key[0])
        return None

    def _read_next(self, class_name: str) -> None:
        key = next(self._stored[class_name], None)
        if key is not None:
            _, due = DUE_KEY.unpack_from(key)
            heapq.heappush(self._heap, (due, (class_name, key[DUE_KEY.size :].decode()), True))
