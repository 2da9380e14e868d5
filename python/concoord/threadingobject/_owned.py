"""The base class of locks and semaphores, which sessions own."""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord._host import waits
from concoord._host.runtime import scope
from concoord.threadingobject._queue import Queue

if TYPE_CHECKING:
    from collections.abc import Iterable


class Owned(Queue):
    """A queue for a lock or semaphore."""

    def _concoord_owners(self) -> Iterable[int]:
        """Return the sessions that own it."""
        raise NotImplementedError

    def _add_holder(self, client: waits.Client) -> None:
        """Note since when a client holds it, for operators."""
        if (now_ms := waits.now_ms()) is not None:
            vars(self).setdefault(waits.SINCE, {}).setdefault(client, now_ms)
        self._update_registration()

    def _forget_holder(self, client: waits.Client | None) -> None:
        """Undo the note. Without holders, the state is that of a new lock."""
        since = vars(self).get(waits.SINCE)
        if since is not None:
            since.pop(client, None)
            if not since:
                del vars(self)[waits.SINCE]

    def _update_registration(self) -> None:
        """Register for the end of sessions while any session owns this."""
        scope.waits().set_owned(self, any(True for _ in self._concoord_owners()))

    def _concoord_lost(self, session: int) -> None:
        """Release what a session owns. The worker calls this when the session ends."""
        raise NotImplementedError
