"""An object that loses writes. It tests whether the checker detects that."""

from __future__ import annotations

import concoord


class Register:
    """A number per key that ignores some writes."""

    def __init__(self) -> None:
        """Create the object without keys."""
        self.numbers: dict[int, int] = {}

    @concoord.readonly
    def read(self, key: int) -> int:
        """Return the number."""
        return self.numbers.get(key, 0)

    def write(self, key: int, number: int) -> None:
        """Replace the number, but ignore even ones."""
        if number % 2:
            self.numbers[key] = number

    def swap(self, key: int, old: int, new: int) -> bool:
        """Replace the number if it equals `old`. Return whether it did."""
        if self.numbers.get(key, 0) != old:
            return False
        self.numbers[key] = new
        return True
