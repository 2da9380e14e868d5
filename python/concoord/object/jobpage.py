"""The pages in which the queues of release 2.1 kept their order. `_migrations.py` removes them.

Clusters store the names of both classes together with the name of this module.
"""

from __future__ import annotations

import concoord
from concoord.exception import RefusedError
from concoord.object._migrations import Conversion

__all__ = ["Conversion", "JobPage"]


class JobPage:
    """A page of a queue of release 2.1. Only `Jobs` uses it."""

    def __init__(self) -> None:
        """Create an empty page."""
        self.children: list[str] = []

    def __getstate__(self) -> tuple[str, str]:
        """Keep the stored form, without the entries."""
        return "", "\n".join(self.children)

    def __setstate__(self, state: tuple[str, str]) -> None:
        """Read the names of the pages below."""
        self.children = state[1].splitlines()

    def __concoord_removing__(self) -> None:
        """Refuse the removal: nothing would remove the pages below."""
        if self.children:
            raise RefusedError("a page is part of a queue, which will remove it")

    @concoord.internal
    def drain(self) -> list[str]:
        """Remove the page, and return the names of those below it."""
        concoord.remove_self()
        return self.children
