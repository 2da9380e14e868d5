"""Reads durations as releases 2.1 to 2.4 did, for the replay of their logs."""

from __future__ import annotations

import re

from concoord._base import rules
from concoord._concoord import parse_seconds

_UNITS_MS = {
    "ms": 1,
    **dict.fromkeys(("s", "sec", "second", "seconds"), 1000),
    **dict.fromkeys(("m", "min", "minute", "minutes"), 60_000),
    **dict.fromkeys(("h", "hour", "hours"), 3_600_000),
    **dict.fromkeys(("d", "day", "days"), 86_400_000),
    **dict.fromkeys(("w", "week", "weeks"), 604_800_000),
}
_NUMBER = r"[0-9]{1,20}(?:\.[0-9]{0,20})?|\.[0-9]{1,20}"
_PART = rf"({_NUMBER})\s*({'|'.join(_UNITS_MS)})(?![a-z])\s*"


def parse_by_version(text: str) -> float | None:
    """Return the seconds of a text by the rules of the running call; `None` if it is invalid."""
    if rules.current.parses_durations_in_rust:
        return parse_seconds(text)
    text = text.strip().strip("\ufeff\u200b").strip()
    if re.fullmatch(f"(?:{_NUMBER})(?:[eE][-+]?[0-9]{{1,2}})?", text):
        return float(text)
    if re.fullmatch(f"(?:{_PART})+", text):
        total_ms = sum(float(n) * _UNITS_MS[unit] for n, unit in re.findall(_PART, text))
        # Without rounding, 1.1 hours would be 3960.0000000000005 seconds.
        return round(total_ms / 1000, 9)
    return None
