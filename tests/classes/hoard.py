"""A class that keeps what it gets."""

from typing import Any

from concoord import readonly


class Hoard:
    def __init__(self, items: list[Any] | None = None) -> None:
        self.items = items or []

    def add(self, *items: Any) -> None:
        self.items += items

    def clear(self) -> None:
        self.items = []

    @readonly
    def count(self) -> int:
        return len(self.items)

    def generate(self, size: int) -> None:
        self.items.append(b"x" * size)

    def ignore(self, _item: Any) -> None:
        pass
