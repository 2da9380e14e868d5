"""The class of the load `embedded`: an order with four attributes and two indexes."""

import datetime

import concoord


class Order:
    """An order of a shop."""

    by_customer = concoord.Index("customer", "created")
    by_status = concoord.Index("status")

    def __init__(self, customer: str, cents: int, created: datetime.datetime) -> None:
        """Create an open order."""
        self.customer = customer
        self.cents = cents
        self.created = created
        self.status = "open"

    def add(self, cents: int) -> None:
        """Raise the price."""
        self.cents += cents
