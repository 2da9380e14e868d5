"""The wait queue that all classes of this package share."""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, NoReturn

from concoord._host import waits
from concoord._host.runtime.timers import wake
from concoord.exception import BlockingReturn

if TYPE_CHECKING:
    from concoord._host.waits import Command


class Queue:
    """A wait queue: first come, first served."""

    def __init__(self) -> None:
        """Start with an empty queue."""
        self.queue: OrderedDict[Command, int] = OrderedDict()
        """The waiting calls, each with the number of times that it acquires a reentrant lock."""

    def _wait(self, command: Command, count: int = 1) -> NoReturn:
        """Park the call, which ends the method with an exception."""
        self.queue[command] = count
        # When the call is woken, it returns what the method would have returned without waiting.
        blocking = BlockingReturn(True)
        blocking.__dict__[waits.QUEUE] = self
        raise blocking

    def _wake_next(self) -> tuple[Command, int] | None:
        """Wake the call that has waited longest, and return it."""
        while self.queue:
            command, count = self.queue.popitem(last=False)
            # A method may have caught the exception of `_wait`. Its call does not wait.
            if wake(command):
                return command, count
        return None

    def _concoord_left(self, command: Command) -> None:
        """Remove a call that no longer waits: it was woken or cancelled, or its session ended."""
        self.queue.pop(command, None)
