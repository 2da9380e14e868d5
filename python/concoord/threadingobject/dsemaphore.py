"""A semaphore for use in a replicated object."""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord.threadingobject._owned import Owned

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._host.waits import Client, Command

__all__ = ["DSemaphore"]


class DSemaphore(Owned):
    """A semaphore. Any client may release a permit."""

    def __init__(self, count: int = 1) -> None:
        """Start with `count` permits."""
        super().__init__()
        if count < 0:
            message = "semaphore initial value must be >= 0"
            raise ValueError(message)
        self.count = int(count)
        self.holders: dict[Client, int] = {}

    def acquire(self, _concoord_command: Command) -> bool:
        """Acquire a permit, or wait for one."""
        if self.count == 0:
            self._wait(_concoord_command)
        self.count -= 1
        self._give(_concoord_command)
        return True

    def release(self, _concoord_command: Command | None = None) -> None:
        """Release a permit. The call that has waited longest gets it."""
        client = None if _concoord_command is None else _concoord_command.client
        if client not in self.holders:
            # As in `threading`, a caller without a permit may release one. It is then taken from
            # the first holder.
            client = next(iter(self.holders), None)
        if client is not None:
            self._take_back(client)
        self._give_to_next()

    def _give(self, command: Command) -> None:
        self.holders[command.client] = self.holders.get(command.client, 0) + 1
        self._add_holder(command.client)

    def _take_back(self, client: Client) -> None:
        self.holders[client] -= 1
        if self.holders[client] == 0:
            del self.holders[client]
            self._forget_holder(client)

    def _give_to_next(self) -> None:
        woken = self._wake_next()
        if woken is None:
            self.count += 1
            self._update_registration()
        else:
            self._give(woken[0])

    def _concoord_owners(self) -> Iterator[int]:
        return (client.session for client in self.holders)

    def _concoord_lost(self, session: int) -> None:
        for client in [each for each in self.holders if each.session == session]:
            self._forget_holder(client)
            for _ in range(self.holders.pop(client)):
                self._give_to_next()

    def __repr__(self) -> str:
        """Return the number of free permits."""
        return f"<{type(self).__name__} count={self.count}>"
