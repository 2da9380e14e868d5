"""File locks, and open files that are closed in forked children so that those don't keep a lock."""

from __future__ import annotations

import fcntl
import os
import time
from typing import TYPE_CHECKING

from concoord._base.no_fork import no_fork

if TYPE_CHECKING:
    from typing import Self

    from concoord._client.folder.notices import Notice

POLL_SECONDS = 0.005

_open_files: set[PrivateFile] = set()


class PrivateFile:
    """An open file that is closed automatically in each forked child.

    Otherwise the child would keep the file's lock, or keep a pipe open, after this process ends.
    """

    def __init__(self, descriptor: int) -> None:
        """Take ownership of a descriptor. Hold `no_fork` from opening it until this returns."""
        self.descriptor = descriptor
        _open_files.add(self)

    @property
    def is_open(self) -> bool:
        """Whether the file is open. It is false after `close`, and in a forked child."""
        return self in _open_files

    def close(self) -> None:
        """Close the file. This releases its lock, unless a spawned process has inherited it."""
        with no_fork:
            if self.is_open:
                _open_files.remove(self)
                os.close(self.descriptor)

    def __enter__(self) -> Self:
        """Return the file. The end of the `with` block closes it."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close the file."""
        self.close()


def try_lock(descriptor: int, kind: int = fcntl.LOCK_EX) -> bool:
    """Try to lock a file without waiting, and return whether that succeeded.

    A failed attempt to convert a shared lock to an exclusive one may also lose the shared lock.
    """
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def wait_for_lock(descriptor: int, kind: int, notice: Notice) -> None:
    """Wait until a file can be locked, and lock it.

    This polls, because under gevent a blocking `flock` would stop all greenlets.
    """
    while not try_lock(descriptor, kind):
        notice.say_if_due()
        time.sleep(POLL_SECONDS)


def _close_in_child() -> None:
    while _open_files:
        os.close(_open_files.pop().descriptor)


os.register_at_fork(after_in_child=_close_in_child)
