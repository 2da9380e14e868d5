"""The Python classes that the torture test replicates.

Each method takes a key, and the checker treats each key as an object of its own. It checks many
short histories much faster than a long one.
"""

from __future__ import annotations

from collections import deque

import concoord


class Register:
    """A number per key, 0 at first."""

    def __init__(self) -> None:
        """Create the object without keys."""
        self.numbers: dict[int, int] = {}

    @concoord.readonly
    def read(self, key: int) -> int:
        """Return the number."""
        return self.numbers.get(key, 0)

    def write(self, key: int, number: int) -> None:
        """Replace the number."""
        self.numbers[key] = number

    def swap(self, key: int, old: int, new: int) -> bool:
        """Replace the number if it equals `old`. Return whether it did."""
        if self.numbers.get(key, 0) != old:
            return False
        self.numbers[key] = new
        return True


class FetchAdd:
    """A sum per key, 0 at first."""

    def __init__(self) -> None:
        """Create the object without keys."""
        self.sums: dict[int, int] = {}

    def add(self, key: int, by: int) -> int:
        """Add a number. Return the previous sum."""
        before = self.sums.get(key, 0)
        self.sums[key] = before + by
        return before


class Queue:
    """A first-in, first-out queue per key."""

    def __init__(self) -> None:
        """Create the object without keys."""
        self.queues: dict[int, deque[int]] = {}

    def enqueue(self, key: int, item: int) -> None:
        """Append an item."""
        self.queues.setdefault(key, deque()).append(item)

    def dequeue(self, key: int) -> int | None:
        """Remove and return the first item, or None if the queue is empty."""
        queue = self.queues.get(key)
        return queue.popleft() if queue else None


class Lock:
    """A lock with at most one owner per key."""

    def __init__(self) -> None:
        """Create the object without keys."""
        self.owners: dict[int, int] = {}

    def acquire(self, key: int, owner: int) -> bool:
        """Acquire the lock if it has no owner. Return whether it worked."""
        if key in self.owners:
            return False
        self.owners[key] = owner
        return True

    def release(self, key: int, owner: int) -> bool:
        """Release the lock if this is its owner. Return whether it was."""
        if self.owners.get(key) != owner:
            return False
        del self.owners[key]
        return True


class Feed:
    """An object without a state, which only publishes."""

    def post(self, item: int, fails: bool) -> None:
        """Emit an item, and then perhaps raise an exception."""
        concoord.emit(item)
        if fails:
            raise ValueError(item)
