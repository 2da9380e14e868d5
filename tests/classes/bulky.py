"""A class whose results and exceptions are too large for a reply."""

from typing import Any

from concoord import readonly


def doubled(rounds: int = 40) -> list[Any]:
    """Return a list that takes little memory, and has 2**rounds items if it is written out."""
    value: list[Any] = [0]
    for _ in range(rounds):
        value = [value, value]
    return value


VALUES = {
    "bytes": lambda: b"x" * (5 << 20),
    "text": lambda: "x" * (5 << 20),
    "list": lambda: [0] * 20_000_000,
    "shared": doubled,
    "object at the end": lambda: [b"x" * (5 << 20), object()],
}


class BulkyError(LookupError):
    pass


class Bulky:
    def __init__(self) -> None:
        self.calls = 0

    def make(self, kind: str) -> Any:
        self.calls += 1
        return VALUES[kind]()

    @readonly
    def look(self, kind: str) -> Any:
        return VALUES[kind]()

    def fail(self, kind: str) -> None:
        error = BulkyError(VALUES[kind](), 7)
        error.code = 3
        raise error

    def explain(self, length: int) -> None:
        raise BulkyError("x" * length)

    @readonly
    def count(self) -> int:
        return self.calls

    @readonly
    def zeros(self, count: int) -> list[int]:
        return [0] * count
