"""A condition variable for use in a replicated object."""

from __future__ import annotations

from typing import TYPE_CHECKING, NoReturn

from concoord.threadingobject._queue import Queue
from concoord.threadingobject.drlock import DRLock

if TYPE_CHECKING:
    from concoord._host.waits import Client, Command
    from concoord.threadingobject.dlock import DLock

__all__ = ["DCondition"]


class DCondition(Queue):
    """A condition variable with a lock.

    As in `threading`, a notified call returns once it holds the lock again. It then holds a
    reentrant lock as many times as before.
    """

    def __init__(self, lock: DLock | None = None) -> None:
        """Start with the given lock, or create a reentrant one."""
        super().__init__()
        self.lock = DRLock() if lock is None else lock

    def acquire(self, _concoord_command: Command) -> bool:
        """Acquire the lock, or wait for it."""
        return self.lock.acquire(_concoord_command)

    def release(self, _concoord_command: Command | None = None) -> None:
        """Release the lock."""
        self.lock.release(_concoord_command)

    def wait(self, _concoord_command: Command) -> NoReturn:
        """Release the lock, and wait to be notified and to hold the lock again."""
        self._check_owner(_concoord_command.client, "wait on")
        count = self.lock._hold_count()  # noqa: SLF001 - of this package
        self.lock._give_to_next()  # noqa: SLF001 - as above
        self._wait(_concoord_command, count)

    def notify(self, _concoord_command: Command | None = None, n: int = 1) -> None:
        """Notify the `n` calls that have waited longest. They return once they hold the lock."""
        self._check_owner(
            None if _concoord_command is None else _concoord_command.client, "notify on"
        )
        for _ in range(n):
            if not self._notify_one():
                break

    def notifyAll(self, _concoord_command: Command | None = None) -> None:  # noqa: N802
        """Notify all waiting calls."""
        self.notify(_concoord_command, len(self.queue))

    notify_all = notifyAll

    def _notify_one(self) -> bool:
        """Notify the call that has waited longest. Return False if none waits.

        The call moves to the queue of the lock.
        """
        while self.queue:
            command, count = self.queue.popitem(last=False)
            if self.lock._enqueue_notified(command, count, self):  # noqa: SLF001 - of this package
                return True
        return False

    def _check_owner(self, client: Client | None, action: str) -> None:
        if self.lock.holder is None or (client is not None and self.lock.holder != client):
            message = f"cannot {action} un-acquired lock"
            raise RuntimeError(message)
