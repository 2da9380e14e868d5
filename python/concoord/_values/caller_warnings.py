"""Collects the warnings for the caller of the running call. The driver adds them to the reply.

Each replica stores the reply, so a warning may depend only on the call, the state and the time zone
data. A warning may name classes and attributes, but no values. The reason is that the worker also
writes it to the replica's diagnostic log, from which the erasure of an object removes nothing.
"""

from __future__ import annotations

import functools
import sys

from concoord._base import rules
from concoord._values.warning_signs import signs

WARNINGS_MAX = 8
"""A call gets at most this many warnings. Further ones are dropped."""

CHARS_MAX = 600
"""A longer warning is cut off."""

_pending: list[str] = []


def add(text: str, *, is_logged: bool = True) -> None:
    """Warn the caller of the running call.

    A timer has no caller, so a worker also logs the warning, unless it has logged it recently.
    A folder prints its log in the caller's terminal. So turn `is_logged` off if a caller is
    certain, or if the log has the facts already.
    """
    line = " ".join(text[:CHARS_MAX].split())
    if rules.current.warns_callers and line not in _pending and len(_pending) < WARNINGS_MAX:
        _pending.append(line)
        signs.add("a warning")
        if rules.is_worker and is_logged:
            _log_once(line)


def take() -> list[str]:
    """Remove and return the warnings that the running call has collected."""
    taken = _pending.copy()
    _pending.clear()
    return taken


def clear() -> None:
    """Forget the warnings and the `signs` of the last call, before the next call begins."""
    _pending.clear()
    signs.clear()


@functools.lru_cache(maxsize=1024)
def _log_once(line: str) -> None:
    sys.stderr.write(f"WARNING: {line}\n")
