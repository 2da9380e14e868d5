"""The hosted classes of the benchmarks."""


class Counter:
    """The cheapest class."""

    value = 0

    def increment(self) -> None:
        """Change the state."""
        self.value += 1


class Account:
    """A small object, of which there are many."""

    def __init__(self) -> None:
        """Start empty."""
        self.owner, self.balance, self.bookings = "", 0, []

    def open(self, owner: str, with_set: bool) -> None:
        """Give it its full size."""
        self.owner = owner
        self.bookings = [(day, day * 100) for day in range(10)]
        if with_set:
            self.tags = {"new", owner}

    def deposit(self) -> None:
        """Change the state."""
        self.balance += 1


class Store:
    """A state of any size. Each call changes a small part."""

    def __init__(self) -> None:
        """Start empty."""
        self.values: dict[int, bytes] = {}
        self.calls = 0

    def grow(self, count: int, size: int) -> int:
        """Add `count` values of `size` bytes."""
        start = len(self.values)
        for key in range(start, start + count):
            self.values[key] = key.to_bytes(8, "little") * (size // 8)
        return len(self.values)

    def touch(self) -> int:
        """Change one value."""
        self.calls += 1
        key = self.calls * 7919 % len(self.values)
        self.values[key] = self.values[key][::-1]
        return self.calls
