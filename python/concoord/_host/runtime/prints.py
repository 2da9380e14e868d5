"""Tags each line that a method prints, so that `concoord dev` can show the line only once.

Every replica prints the line, and a restarted worker prints it again when it replays the log. The
tag is the index of the log entry and the number of the line within that entry.
"""

from __future__ import annotations

import io
import os
import sys

from concoord._host.runtime import determinism

MARK_VARIABLE = "CONCOORD_MARK_PRINTS"


def install() -> None:
    """Replace `sys.stdout` by a stream that tags lines, if `concoord dev` has asked for that."""
    if MARK_VARIABLE in os.environ:
        sys.stdout = _Marked(sys.stdout.buffer, sys.stdout.encoding, line_buffering=True)


def is_marked(stream: object) -> bool:
    """Return whether a stream is the tagging replacement for `sys.stdout`."""
    return isinstance(stream, _Marked)


class _Marked(io.TextIOWrapper):
    _entry = -1
    _lines = 0

    def write(self, text: str, /) -> int:
        # Lines of a read-only call need no tag, because only one worker runs that call.
        if determinism.is_reading() or not isinstance(text, str):
            return super().write(text)
        *lines, rest = text.split("\n")
        for line in lines:
            super().write(f"{line} #printed at {self._next_place()}\n")
        super().write(rest)
        return len(text)

    def _next_place(self) -> str:
        if self._entry != determinism.entry_index():
            self._entry = determinism.entry_index()
            self._lines = 0
        self._lines += 1
        return f"{self._entry}.{self._lines}"
