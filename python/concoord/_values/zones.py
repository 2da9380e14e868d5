"""Sends the name of a time zone after the offset of a `datetime`, as RFC 9557 writes it.

If the name and the offset disagree, the offset counts. So a receiver that lacks the zone, or whose
rules for the zone give another offset, gets the same moment and local time with a fixed offset.
"""

from __future__ import annotations

import datetime
import re
import sys
from typing import Any

from concoord._base import hooks, program_warnings, rules
from concoord._values import caller_warnings

_NAME = re.compile(r"[A-Z][\w+-]{0,30}(?:/[A-Z][\w+-]{0,30}){0,2}", re.ASCII)
"""The names of zones that are sent and accepted.

The pattern rules out paths, and files such as `localtime`, which mean another zone on each host.
"""


def suffix(time: datetime.datetime) -> str:
    """Return what follows the offset: `[Europe/Berlin]`, or nothing."""
    if not rules.current.reads_zones:
        # Before cluster version 4, `parse` refuses a name. A worker may have to parse its own text:
        # the arguments of a built-in object within a hosted object are encoded, too.
        return ""
    name = _name_of(time)
    if name is None:
        return ""
    if time.replace(fold=0).utcoffset() != time.replace(fold=1).utcoffset():
        # In Python, such a time with its zone equals no time with another zone. So it would not
        # equal the same time as release 2.2 has stored it, with a fixed offset.
        _warn("a datetime in a repeated or skipped hour")
        return ""
    return f"[{name}]"


def warn_of_loss(time: datetime.datetime) -> None:
    """Warn that a `datetime` is stored without the name of its zone, unless that is UTC."""
    if _name_of(time) not in {None, "UTC", "Etc/UTC"}:
        _warn("a datetime in a job, an event or concoord.encode")


def check_time_of_day(time: datetime.time) -> None:
    """Warn if a `time` loses its zone. Only an offset is sent, which may depend on the date."""
    if time.tzinfo is not None and time.utcoffset() is None:
        _show("a time without a date loses its time zone: pass the name of the zone beside it")


def _name_of(time: datetime.datetime) -> str | None:
    """Return `None` if the offset is all that there is to send, and refuse any other zone."""
    zone = time.tzinfo
    zone_class = getattr(sys.modules.get("zoneinfo"), "ZoneInfo", ())
    name = getattr(zone, "key", None) if isinstance(zone, zone_class) else None
    if isinstance(name, str) and _NAME.fullmatch(name):
        return name
    # Without a date, only a zone with a fixed offset can tell its offset.
    if rules.current.refuses_unnamed_zones and zone is not None and zone.utcoffset(None) is None:
        if name := _name_in_pytz(time):
            return name
        raise TypeError(
            f"a datetime with a zone of the class {type(zone).__name__} can't be sent, since it "
            "would lose that zone. Convert it first, as in astimezone(ZoneInfo('Europe/Paris')) "
            "or astimezone(UTC). If an object stores it, convert it in a method with "
            "@concoord.migration"
        )
    return None


def _warn(subject: str) -> None:
    _show(
        f"{subject} keeps its moment, but gets a fixed offset in place of its time zone. Use "
        "astimezone before you compute with it. A time in timezone.utc gives no such warning"
    )


def _show(text: str) -> None:
    if rules.is_worker:
        caller_warnings.add(text)
    else:
        # Never raise the warning: that could fail a job after its step has had its effect.
        program_warnings.show([text], may_raise=False)


def parse(text: str) -> datetime.datetime:
    """Parse a `datetime` whose text ends with the name of a zone, such as `[Europe/Berlin]`."""
    if not rules.current.reads_zones:
        # Before cluster version 4, the name is invalid. This raises the same error as release 2.2.
        return datetime.datetime.fromisoformat(text)
    moment, _, name = text.removesuffix("]").partition("[")
    fixed = datetime.datetime.fromisoformat(re.sub("Z$", "+00:00", moment))
    if (zone := _zone(name)) is not None:
        # In a repeated or skipped hour, the offset tells which `fold` is meant.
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
        import zoneinfo  # this import is slow, and most programs need no zone

        try:
            return zoneinfo.ZoneInfo(name)
        except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
            return None


def _name_in_pytz(time: datetime.datetime) -> str | None:
    """Return the name of a zone of pytz, if the time has the offset that this zone prescribes."""
    zone: Any = time.tzinfo
    if not isinstance(time.tzinfo, getattr(sys.modules.get("pytz"), "BaseTzInfo", ())):
        return None
    # Arithmetic and `tzinfo=` may leave a time of pytz with the offset of another season or era.
    is_exact = zone.normalize(time).utcoffset() == time.utcoffset()
    return zone.zone if is_exact and _NAME.fullmatch(zone.zone) else None
