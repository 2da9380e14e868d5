"""A class that violates determinism: its results depend on the environment of the replica."""

from __future__ import annotations

import os

LIMIT = int(os.environ.get("SEATS", "1"))


class Seats:
    """Seats that are taken one by one."""

    def __init__(self) -> None:
        """Start with free seats only."""
        self.taken = 0

    def take(self) -> str:
        """Take a seat if one is free."""
        if self.taken >= LIMIT:
            return "full"
        self.taken += 1
        return "ok"
