"""Sends the name of a time zone after the offset of a `datetime`, as RFC 9557 writes it.

The offset decides. A receiver that lacks the zone, or whose rules for it give another offset, gets
the same moment and the same local time with a fixed offset.
"""

from __future__ import annotations

import datetime
import re
import sys

from concoord._base import hooks, program_warnings, rules
from concoord._values import caller_warnings

_NAME = re.compile(r"[A-Z][\w+-]{0,30}(?:/[A-Z][\w+-]{0,30}){0,2}", re.ASCII)
"""It rules out paths, and files such as `localtime`, which mean another zone on each host."""


def suffix(time: datetime.datetime) -> str:
    """Return what follows the offset: `[Europe/Berlin]`, or nothing."""
    if not rules.current.reads_zones:
        # A method may use a local built-in object, which gets its arguments encoded.
        return ""
    name = _name_of(time)
    if name is None:
        return ""
    if time.replace(fold=0).utcoffset() != time.replace(fold=1).utcoffset():
        # With its zone, it would not equal what release 2.2 has stored for it.
        _warn("a datetime in a repeated or skipped hour")
        return ""
    return f"[{name}]"


def warn_of_loss(time: datetime.datetime) -> None:
    """Warn if a time that is stored without the name of its zone has one that matters."""
    if _name_of(time) not in {None, "UTC", "Etc/UTC"}:
        _warn("a datetime in a job, an event or concoord.encode")


def check_time_of_day(time: datetime.time) -> None:
    """Warn of a zone that has no offset without a date. Only an offset is sent."""
    if time.tzinfo is not None and time.utcoffset() is None:
        _show("a time without a date loses its time zone: pass the name of the zone beside it")


def _name_of(time: datetime.datetime) -> str | None:
    zone_class = getattr(sys.modules.get("zoneinfo"), "ZoneInfo", None)
    if zone_class is None or not isinstance(time.tzinfo, zone_class):
        return None
    name = getattr(time.tzinfo, "key", None)
    return name if isinstance(name, str) and _NAME.fullmatch(name) else None


def _warn(subject: str) -> None:
    _show(
        f"{subject} keeps its moment, but gets a fixed offset in place of its time zone. Use "
        "astimezone before you compute with it. A time in timezone.utc gives no such warning"
    )


def _show(text: str) -> None:
    if rules.is_worker:
        caller_warnings.add(text)
    else:
        # An error would fail a job whose step has had its effect.
        program_warnings.show([text], may_raise=False)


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
    _warn("a datetime whose zone is unknown here, or has other rules,")
    return fixed


def _zone(name: str) -> datetime.tzinfo | None:
    if not _NAME.fullmatch(name):
        return None
    with hooks.unguarded():
        import zoneinfo  # it takes a while, and most programs need none

        try:
            return zoneinfo.ZoneInfo(name)
        except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
            return None
