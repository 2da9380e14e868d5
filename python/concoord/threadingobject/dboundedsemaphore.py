"""A bounded semaphore for use in a replicated object."""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord.threadingobject.dsemaphore import DSemaphore

if TYPE_CHECKING:
    from concoord._host.waits import Command

__all__ = ["DBoundedSemaphore"]


class DBoundedSemaphore(DSemaphore):
    """A semaphore that never has more permits than at first."""

    def __init__(self, count: int = 1) -> None:
        """Start with `count` permits."""
        super().__init__(count)
        self._initial = self.count

    def release(self, _concoord_command: Command | None = None) -> None:
        """Release a permit. Raise `ValueError` if none is acquired."""
        if self.count >= self._initial:
            message = "Semaphore released too many times"
            raise ValueError(message)
        super().release(_concoord_command)
