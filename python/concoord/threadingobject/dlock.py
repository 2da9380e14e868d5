"""A lock for use in a replicated object."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from concoord._host.runtime import scope
from concoord.threadingobject._owned import Owned

if TYPE_CHECKING:
    from concoord._host.waits import Client, Command

__all__ = ["DLock"]


class _Condition(Protocol):
    """The part of a `DCondition` that its lock uses."""

    def _notify_one(self) -> bool: ...


class DLock(Owned):
    """A lock that any client may release, as in `threading`."""

    def __init__(self) -> None:
        """Start unlocked."""
        super().__init__()
        self.holder: Client | None = None
        self.notified: dict[Command, _Condition] = {}
        """Calls in the queue that waited for a condition and were notified."""

    def acquire(self, _concoord_command: Command) -> bool:
        """Acquire the lock, or wait for it."""
        if self.holder is not None:
            self._wait(_concoord_command)
        self._give(_concoord_command)
        return True

    def release(self, _concoord_command: Command | None = None) -> None:
        """Release the lock. The call that has waited longest gets it."""
        if self.holder is None:
            message = "cannot release un-acquired lock"
            raise RuntimeError(message)
        self._give_to_next()

    def locked(self) -> bool:
        """Return whether a client holds the lock."""
        return self.holder is not None

    def _give(self, command: Command, count: int = 1) -> None:
        self.holder = command.client
        self._add_holder(command.client)

    def _hold_count(self) -> int:
        """Return how many times the holder has acquired the lock."""
        return 1

    def _give_to_next(self) -> None:
        """Give the lock to the call that has waited longest, even if it is held several times."""
        self._forget_holder(self.holder)
        self.holder = None
        if (woken := self._wake_next()) is not None:
            self._give(*woken)
        self._update_registration()

    def _enqueue_notified(self, command: Command, count: int, condition: _Condition) -> bool:
        """Add a call that was notified to the queue. Return False if it no longer waits."""
        if not scope.waits().move(command, self):
            return False
        self.queue[command] = count
        self.notified[command] = condition
        return True

    def _concoord_left(self, command: Command) -> None:
        condition = self.notified.pop(command, None)
        # `_wake_next` has already removed a call that got the lock. Any other call leaves without
        # using its notification, so notify the next one.
        if self.queue.pop(command, None) is not None and condition is not None:
            condition._notify_one()  # noqa: SLF001 - of this package

    def _concoord_owners(self) -> list[int]:
        return [] if self.holder is None else [self.holder.session]

    def _concoord_lost(self, session: int) -> None:
        if self.holder is not None and self.holder.session == session:
            self._give_to_next()

    def __repr__(self) -> str:
        """Return whether the lock is locked."""
        return f"<{type(self).__name__} {'locked' if self.locked() else 'unlocked'}>"
