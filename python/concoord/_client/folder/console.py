"""Copies the output of a folder's replica to standard error of one program that has it open.

The output consists of the replica's warnings and of what hosted methods print. The replica writes
it to a log file. The program that holds the lock on the file `console` reads that log.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
from typing import TYPE_CHECKING

from concoord._client.folder.locks import try_lock
from concoord._concoord import without_folder_addresses

if TYPE_CHECKING:
    from concoord._client.folder.files import Folder
    from concoord._client.folder.locks import PrivateFile

CONSOLE = "console"
"""The lock file of the program that prints the replica's log.

The file contains the path of that program's terminal, where `breakpoint()` shows its prompt.
"""

LOG = "log"
_LOG_BYTES_MAX = 1 << 20

_PRINTED = re.compile(r"^\S+Z +INFO worker: ", re.MULTILINE)
_LOGGED = re.compile(r"^\S+Z +(WARN|ERROR) [\w:]+: ", re.MULTILINE)


class Console:
    """Prints the replica's log in this process, as soon as no other program holds the lock."""

    def __init__(self, folder: Folder) -> None:
        """Start without the lock on the file `console`. `claim` tries to take it."""
        self._folder = folder
        self._lock: PrivateFile | None = None
        self._shown_bytes = 0

    def claim(self) -> bool:
        """Take the console lock if it is free. Return whether this process holds it now.

        The program that holds the lock on the file `console` prints the replica's log.
        """
        if self._lock is not None and self._lock.is_open:
            return True
        lock = self._folder.file(CONSOLE)
        if not try_lock(lock.descriptor):
            lock.close()
            return False
        self._lock = lock
        os.ftruncate(lock.descriptor, 0)
        if os.isatty(0):
            os.write(lock.descriptor, os.fsencode(os.ttyname(0)))
        with self._folder.file(LOG) as log:
            self._shown_bytes = os.fstat(log.descriptor).st_size
        return True

    def show_news(self) -> bool:
        """Write the new lines of the log to standard error, if this process holds the lock.

        Return whether there were any.
        """
        if self._lock is None or not self._lock.is_open:
            return False
        has_news = False
        with self._folder.file(LOG) as log:
            while news := os.pread(log.descriptor, _LOG_BYTES_MAX, self._shown_bytes):
                has_news = True
                self._shown_bytes += len(news)
                # The program may have closed `sys.stderr`, or it may be `None`.
                with contextlib.suppress(OSError, ValueError, AttributeError):
                    sys.stderr.write(shown(news))
            if self._shown_bytes > _LOG_BYTES_MAX:
                os.ftruncate(log.descriptor, 0)
                self._shown_bytes = 0
        return has_news

    def close(self) -> None:
        """Release the console lock, so that another program can print the log."""
        if self._lock is not None:
            self._lock.close()


def shown(records: bytes) -> str:
    """Return lines of the replica's log without their timestamps, levels and module names."""
    text = without_folder_addresses(records.decode(errors="replace"))
    return _LOGGED.sub("concoord: ", _PRINTED.sub("", text))
