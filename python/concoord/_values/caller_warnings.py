"""Collects the warnings of a call. The driver adds them to its reply.

Replicas store replies, so a warning may depend only on the call, the state and the zone data. It
names classes and attributes, but no values: it also goes to the log, which an erasure does not
reach.
"""

from __future__ import annotations

import functools
import sys

from concoord._base import rules
from concoord._values.warning_signs import signs

WARNINGS_MAX = 8
CHARS_MAX = 600

_pending: list[str] = []


def add(text: str) -> None:
    """Warn the caller of the running call. A timer has none, so the log gets each text once."""
    line = " ".join(text[:CHARS_MAX].split())
    if rules.current.warns_callers and line not in _pending and len(_pending) < WARNINGS_MAX:
        _pending.append(line)
        signs.add("a warning")
        if rules.is_worker:
            _log_once(line)


def take() -> list[str]:
    """Remove and return the warnings so far."""
    taken = _pending.copy()
    _pending.clear()
    return taken


def clear() -> None:
    """Begin a call."""
    _pending.clear()
    signs.clear()


@functools.lru_cache(maxsize=1024)
def _log_once(line: str) -> None:
    sys.stderr.write(f"WARNING: {line}\n")
