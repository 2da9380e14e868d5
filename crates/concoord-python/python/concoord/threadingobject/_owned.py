"""The base class of locks and semaphores, which sessions own."""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord._host import waits
from concoord.threadingobject._queue import Queue

if TYPE_CHECKING:
    from collections.abc import Iterable


class Owned(Queue):
    """A queue for a lock or semaphore."""

    def _concoord_owners(self) -> Iterable[int]:
        """Return the sessions that own it."""
        raise NotImplementedError

    def _update_registration(self) -> None:
        """Register for the end of sessions while any session owns this."""
        waits.current().set_owned(self, any(True for _ in self._concoord_owners()))

    def _concoord_lost(self, session: int) -> None:
        """Release what a session owns. The worker calls this when the session ends."""
        raise NotImplementedError
