"""The base class of locks and semaphores, which sessions own."""

from __future__ import annotations

from concoord._host import waits
from concoord.threadingobject._queue import Queue


class Owned(Queue):
    """A queue for a lock or semaphore."""

    def _is_owned(self) -> bool:
        """Return whether any session owns it."""
        raise NotImplementedError

    def _update_registration(self) -> None:
        """Register for the end of sessions while any session owns this."""
        waits.current().set_owned(self, self._is_owned())

    def _concoord_lost(self, session: int) -> None:
        """Release what a session owns. The worker calls this when the session ends."""
        raise NotImplementedError
