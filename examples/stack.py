"""A stack."""

from typing import Any

from concoord import readonly


class Stack:
    """A stack: last in, first out."""

    def __init__(self) -> None:
        """Start empty."""
        self.items: list[Any] = []

    def append(self, item: object) -> None:
        """Put `item` on top."""
        self.items.append(item)

    push = append

    def pop(self) -> Any:
        """Remove the item on top and return it; raise IndexError if there is none."""
        return self.items.pop()

    @readonly
    def peek(self) -> Any:
        """Return the item on top; raise IndexError if there is none."""
        return self.items[-1]

    @readonly
    def get_size(self) -> int:
        """Return the number of items."""
        return len(self.items)

    __len__ = get_size

    @readonly
    def __bool__(self) -> bool:
        """Return True, even without items."""
        return True

    @readonly
    def get_stack(self) -> list[Any]:
        """Return the items, from the bottom to the top."""
        return list(self.items)

    def __str__(self) -> str:
        """Return the items as text."""
        return str(self.items)
