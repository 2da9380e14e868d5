"""Sends the name of a time zone after the offset of a `datetime`, as RFC 9557 writes it.

The offset decides. A receiver that lacks the zone, or whose rules for it give another offset, gets
the same moment and the same local time with a fixed offset.
"""

from __future__ import annotations

import datetime
import re
import sys

from concoord._host import rules
from concoord._host.runtime.determinism import unguarded

_NAME = re.compile(r"[A-Z][\w+-]{0,30}(?:/[A-Z][\w+-]{0,30}){0,2}", re.ASCII)
"""It rules out paths, and files such as `localtime`, which mean another zone on each host."""


def suffix(time: datetime.datetime) -> str:
    """Return what follows the offset: `[Europe/Berlin]`, or nothing."""
    if not rules.current.reads_zones:
        # A method may use a local built-in object, which gets its arguments encoded.
        return ""
    zone_class = getattr(sys.modules.get("zoneinfo"), "ZoneInfo", None)
    if zone_class is None or not isinstance(time.tzinfo, zone_class):
        return ""
    if time.replace(fold=0).utcoffset() != time.replace(fold=1).utcoffset():
        # In a repeated or skipped hour, it would not equal what release 2.2 has stored for it.
        return ""
    name = getattr(time.tzinfo, "key", None)
    return f"[{name}]" if isinstance(name, str) and _NAME.fullmatch(name) else ""


def parse(text: str) -> datetime.datetime:
    """Read a text that ends with such a name."""
    if not rules.current.reads_zones:
        # That is an error, as in release 2.2.
        return datetime.datetime.fromisoformat(text)
    moment, _, name = text.removesuffix("]").partition("[")
    fixed = datetime.datetime.fromisoformat(re.sub("Z$", "+00:00", moment))
    if (zone := _zone(name)) is not None:
        # In a repeated or skipped hour, the offset tells which side is meant.
        for fold in 0, 1:
            zoned = fixed.replace(tzinfo=zone, fold=fold)
            if zoned.utcoffset() == fixed.utcoffset():
                return zoned
    return fixed


def _zone(name: str) -> datetime.tzinfo | None:
    if not _NAME.fullmatch(name):
        return None
    with unguarded():
        import zoneinfo  # it takes a while, and most programs need none

        try:
            return zoneinfo.ZoneInfo(name)
        except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
            return None
