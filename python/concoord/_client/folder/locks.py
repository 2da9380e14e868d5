"""Open files that a forked child does not inherit, and their locks."""

from __future__ import annotations

import fcntl
import os
import threading
import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from typing_extensions import Self

POLL_SECONDS = 0.005

no_fork = threading.RLock()
"""While a thread holds this, no other one forks."""

_open_files: set[PrivateFile] = set()


class PrivateFile:
    """An open file. A fork would keep its lock or its pipe after the end of this process."""

    def __init__(self, descriptor: int) -> None:
        """Take over a descriptor that was opened under `no_fork`."""
        self.descriptor = descriptor
        _open_files.add(self)

    @property
    def is_open(self) -> bool:
        """False after `close`, and in a forked child."""
        return self in _open_files

    def close(self) -> None:
        """Close the file. That releases its lock, unless a started process has got it, too."""
        with no_fork:
            if self.is_open:
                _open_files.remove(self)
                os.close(self.descriptor)

    def __enter__(self) -> Self:
        """Return the file. The end of the block closes it."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close the file."""
        self.close()


def try_lock(descriptor: int, kind: int = fcntl.LOCK_EX) -> bool:
    """Return whether the lock was free. After a failure, the descriptor may hold no lock at all."""
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def wait_for_lock(descriptor: int, kind: int = fcntl.LOCK_EX) -> None:
    """Take a lock. This polls, since a blocking call would stop all greenlets of gevent."""
    while not try_lock(descriptor, kind):
        time.sleep(POLL_SECONDS)


def _close_in_child() -> None:
    while _open_files:
        os.close(_open_files.pop().descriptor)
    no_fork.release()


os.register_at_fork(
    before=no_fork.acquire, after_in_parent=no_fork.release, after_in_child=_close_in_child
)
