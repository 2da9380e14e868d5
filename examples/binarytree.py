"""A binary search tree."""

from bisect import bisect_left, insort
from typing import Any

from concoord import readonly


class BinaryTree:
    """A set of values that can be compared. Equal values may occur several times.

    A sorted list is a balanced search tree without nodes: its middle item is the root, and the
    middle items of both halves are the root's children.
    """

    def __init__(self) -> None:
        """Start empty."""
        self.values: list[Any] = []

    def insert(self, data: Any) -> None:
        """Insert a value, even if an equal one exists."""
        insort(self.values, data)

    add_node = insert

    @readonly
    def find(self, data: Any) -> bool:
        """Return whether a value exists."""
        at = bisect_left(self.values, data)
        return self.values[at : at + 1] == [data]

    __contains__ = find

    def delete(self, data: Any) -> bool:
        """Remove a value; return whether it existed."""
        found = self.find(data)
        if found:
            del self.values[bisect_left(self.values, data)]
        return found

    @readonly
    def get_min(self) -> Any:
        """Return the least value; raise IndexError if the tree is empty."""
        return self.values[0]

    @readonly
    def get_max(self) -> Any:
        """Return the greatest value; raise IndexError if the tree is empty."""
        return self.values[-1]

    @readonly
    def get_size(self) -> int:
        """Return the number of values."""
        return len(self.values)

    __len__ = get_size

    @readonly
    def __bool__(self) -> bool:
        """Return True, even without items."""
        return True

    @readonly
    def get_values(self) -> list[Any]:
        """Return the values in their order."""
        return list(self.values)

    @readonly
    def get_depth(self) -> int:
        """Return the number of levels."""
        return len(self.values).bit_length()
