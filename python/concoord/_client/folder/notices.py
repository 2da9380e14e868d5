"""Tells the user what a program waits for, if that takes long."""

from __future__ import annotations

import contextlib
import os
import sys
import threading
import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

_QUIET_SECONDS = 2

_QUIET_SECONDS_WITHOUT_TERMINAL = 30
"""For waits that each run has. A busy host must not add lines to a log, or make cron send mail."""


def say(text: str) -> None:
    """Write a line to standard error."""
    # The program may have closed `sys.stderr`, or it may be `None`.
    with contextlib.suppress(OSError, ValueError, AttributeError):
        sys.stderr.write(f"concoord: {text}\n")


class Notice:
    """A line that is printed once, if a wait that begins now takes long."""

    def __init__(self, waited_for: str, *, is_routine: bool = False) -> None:
        """Begin the wait. A wait is routine if each run of a program has it."""
        self._text = f"waiting for {waited_for}"
        is_quiet = is_routine and not os.isatty(2)
        seconds = _QUIET_SECONDS_WITHOUT_TERMINAL if is_quiet else _QUIET_SECONDS
        self._due_at = time.monotonic() + seconds
        self._is_said = False

    def say_if_due(self) -> None:
        """Print the line if the wait has become long. Call this in each round of the wait."""
        if time.monotonic() >= self._due_at:
            self._say()

    @contextlib.contextmanager
    def in_background(self) -> Iterator[None]:
        """Let a thread print the line if the `with` block takes long."""
        timer = threading.Timer(self._due_at - time.monotonic(), self._say)
        timer.daemon = True
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
            timer.join()

    def _say(self) -> None:
        if not self._is_said:
            self._is_said = True
            say(self._text)
