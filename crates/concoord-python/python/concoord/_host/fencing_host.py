"""Issues the fencing tokens of hosted objects, and checks the guards of calls.

A token is the number of its step, which grows also when an older state is restored. A step may
issue several, and timers run between steps. So each class remembers its last token, and the next
one is at least one more.

Whether a token is still valid is part of the object's own state: its `__concoord_guards__` says so.
So validity needs no rules of its own for undo, eviction and upgrades.
"""

from __future__ import annotations

from concoord._concoord import first_token
from concoord._host import waits as _waits
from concoord._host.store_host import StoreHost


class FencingHost(StoreHost):
    """The objects of a worker, which may issue fencing tokens."""

    first_token = staticmethod(first_token)

    def issue_token(self) -> int:
        """Return a token above all earlier ones of the class. An undo does not take it back."""
        key = self._changing()
        if key is None:
            message = (
                "fencing_token can only be called in methods that may change a replicated object"
            )
            raise RuntimeError(message)
        header = self._objects.header(key[0])
        header.last_token = max(header.last_token + 1, self.first_token())
        return header.last_token

    def settle(self, class_name: str, name: str) -> None:
        """Run all that is overdue at the object of a guard, before `begin_step`.

        That may end a lease. It includes the timers that an entry with a skipped step leaves out.
        """
        key = class_name, name
        self._finish_removals()
        self._end_pending_sessions(key)
        while self._due_timer(key) and self._fire_next(key):
            pass
        self._call_lost_hook(key)

    def guards(self, class_name: str, name: str, token: int) -> bool:
        """Return whether a token of an object is valid, after `begin_step`.

        The hook may only read its own object. Others could have overdue timers that end the lease.
        """
        instance = self._peek((class_name, name))
        with _waits.separate(name):
            _waits.current().key = None  # so it has neither timers nor `log_time`
            return self._classes[class_name].guards(instance, token)
