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
