"""The class of the load `reads`."""

import concoord


class Prices:
    """Has a trivial read, and one that computes."""

    def __init__(self) -> None:
        """Start with 10,000 prices."""
        self.prices = list(range(10_000))

    @concoord.readonly
    def lookup(self) -> int:
        """Return one price."""
        return self.prices[0]

    @concoord.readonly
    def report(self) -> int:
        """Add up all odd prices."""
        return sum(price for price in self.prices if price % 2)
