"""Shows the warnings of a folder's replica, and what its methods print, in one of the programs."""

from __future__ import annotations

import contextlib
import os
import re
import sys
from typing import TYPE_CHECKING

from concoord._client.folder.locks import try_lock

if TYPE_CHECKING:
    from concoord._client.folder.files import Folder
    from concoord._client.folder.locks import PrivateFile

CONSOLE = "console"
"""Its holder shows the log. It contains the path of that program's terminal, for breakpoints."""

LOG = "log"
_LOG_BYTES_MAX = 1 << 20

_PRINTED = re.compile(r"^\S+Z +INFO worker: ", re.MULTILINE)
_LOGGED = re.compile(r"^\S+Z +(WARN|ERROR) [\w:]+: ", re.MULTILINE)


class Console:
    """Follows the log, once no other program does."""

    def __init__(self, folder: Folder) -> None:
        """Begin without the role."""
        self._folder = folder
        self._lock: PrivateFile | None = None
        self._shown_bytes = 0

    def claim(self) -> bool:
        """Take the role if it is free. Return whether this process has it."""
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

    def show_news(self) -> None:
        """Write the new lines of the log to standard error, if this process has the role."""
        if self._lock is None or not self._lock.is_open:
            return
        with self._folder.file(LOG) as log:
            while news := os.pread(log.descriptor, _LOG_BYTES_MAX, self._shown_bytes):
                self._shown_bytes += len(news)
                # The program may have closed the stream, or have none.
                with contextlib.suppress(OSError, ValueError, AttributeError):
                    sys.stderr.write(shown(news))
            if self._shown_bytes > _LOG_BYTES_MAX:
                os.ftruncate(log.descriptor, 0)
                self._shown_bytes = 0

    def close(self) -> None:
        """Leave the role to another program."""
        if self._lock is not None:
            self._lock.close()


def shown(records: bytes) -> str:
    """Return records of the log without their times and sources."""
    return _LOGGED.sub("concoord: ", _PRINTED.sub("", records.decode(errors="replace")))
