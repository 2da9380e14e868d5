"""Sends the name of a time zone after the offset of a `datetime`, as RFC 9557 writes it.

The offset decides the moment. So a receiver whose rules for the zone give another offset gets the
same moment in that zone, with another local time.
"""

from __future__ import annotations

import datetime
import re
import sys
from typing import TYPE_CHECKING, Any

from concoord._base import hooks, rules

if TYPE_CHECKING:
    from collections.abc import Callable

_NAME = re.compile(r"[A-Z][\w+-]{0,30}(?:/[A-Z][\w+-]{0,30}){0,2}", re.ASCII)
"""The names of zones that are sent and accepted.

The pattern rules out paths, and files such as `localtime`, which mean another zone on each host.
"""

# A worker sets these two functions, with which it replays the logs of earlier releases.
old_text_of: Callable[[datetime.datetime | datetime.time, str], str]
old_parse: Callable[[str], datetime.datetime]


def text_of(time: datetime.datetime | datetime.time, old_way: str) -> str:
    """Return the text that is sent for a time. Raise `TypeError` if it would lack the zone.

    Only `old_text_of` needs `old_way`.
    """
    if not rules.current.keeps_zones:
        return old_text_of(time, old_way)  # noqa: F821 - a worker sets it
    if isinstance(time, datetime.time):
        if not _is_fixed(time.tzinfo):
            raise TypeError(
                "a time without a date can't be sent with a zone whose offset depends on the date. "
                "Send replace(tzinfo=None), and the name of the zone beside it"
            )
    elif name := name_of(time.tzinfo) or _name_in_pytz(time):
        return f"{time.isoformat()}[{name}]"
    elif not _is_fixed(time.tzinfo):
        raise TypeError(
            f"a datetime with a zone of the class {type(time.tzinfo).__name__} can't be sent, "
            "since it would lose that zone. Convert it first, as in "
            "astimezone(ZoneInfo('Europe/Paris')) or astimezone(UTC). If an object stores it, "
            "convert it in a method with @concoord.migration"
        )
    return time.isoformat()


def _is_fixed(zone: datetime.tzinfo | None) -> bool:
    # Without a date, only a zone with a fixed offset can tell its offset.
    return zone is None or zone.utcoffset(None) is not None


def name_of(zone: datetime.tzinfo | None) -> str | None:
    """Return the name of a `ZoneInfo`, if that name means the same zone on all hosts."""
    zone_class = getattr(sys.modules.get("zoneinfo"), "ZoneInfo", ())
    name = getattr(zone, "key", None) if isinstance(zone, zone_class) else None
    return name if isinstance(name, str) and _NAME.fullmatch(name) else None


def parse(text: str) -> datetime.datetime:
    """Parse a `datetime` whose text ends with the name of a zone, such as `[Europe/Berlin]`."""
    if not rules.current.keeps_zones:
        return old_parse(text)  # noqa: F821 - a worker sets it
    fixed, name = split(text)
    if fixed.tzinfo is None:
        raise ValueError("a datetime with the name of a zone needs an offset")
    if (zone := find(name)) is None:
        raise ValueError(
            f"the time zone {name!r:.100} is unknown on the host that receives it: update the time "
            "zone data there, as with pip install --upgrade tzdata"
        )
    return with_same_offset(fixed, zone) or fixed.astimezone(zone)


def split(text: str) -> tuple[datetime.datetime, str]:
    """Return the time with its fixed offset, and the name of its zone."""
    moment, _, name = text.removesuffix("]").partition("[")
    return datetime.datetime.fromisoformat(re.sub("Z$", "+00:00", moment)), name


def with_same_offset(fixed: datetime.datetime, zone: datetime.tzinfo) -> datetime.datetime | None:
    """Return the same local time in a zone, or `None` if the zone gives it another offset."""
    # In a repeated or skipped hour, the offset tells which `fold` is meant.
    times = (fixed.replace(tzinfo=zone, fold=fold) for fold in (0, 1))
    return next((it for it in times if it.utcoffset() == fixed.utcoffset()), None)


def find(name: str) -> datetime.tzinfo | None:
    """Return the zone with this name, if this host has it."""
    if not _NAME.fullmatch(name):
        return None
    with hooks.unguarded():
        import zoneinfo  # this import is slow, and most programs need no zone

        try:
            return zoneinfo.ZoneInfo(name)
        except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
            return None


def _name_in_pytz(time: datetime.datetime) -> str | None:
    """Return the name of a zone of pytz, if the time has the offset that this zone prescribes."""
    zone: Any = time.tzinfo
    if _is_fixed(zone) or not isinstance(
        time.tzinfo, getattr(sys.modules.get("pytz"), "BaseTzInfo", ())
    ):
        return None
    # Arithmetic and `tzinfo=` may leave a time of pytz with the offset of another season or era.
    is_exact = zone.normalize(time).utcoffset() == time.utcoffset()
    return zone.zone if is_exact and _NAME.fullmatch(zone.zone) else None
