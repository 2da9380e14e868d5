"""Sends time zones as releases 2.0 to 2.4 did, for the replay of their logs.

Many values lost their zone, with a warning. A warning is part of the stored reply, so a replay must
give it again.
"""

from __future__ import annotations

import datetime

from concoord._base import rules
from concoord._values import caller_warnings, zones


def install() -> None:
    """Let this process encode and decode times by the rules of cluster versions 1 to 5."""
    zones.old_text_of = _text_of
    zones.old_parse = _parse


def _text_of(time: datetime.datetime | datetime.time, way: str) -> str:
    """Return the text of a time. `way` names a variant of `OldZones` in `concoord-convert`."""
    text = time.isoformat()
    if way == "offset":
        return text
    if isinstance(time, datetime.time):
        if time.tzinfo is not None and time.utcoffset() is None:
            caller_warnings.add(
                "a time without a date loses its time zone: pass the name of the zone beside it"
            )
        return text
    name = zones.name_of(time.tzinfo)
    if way == "warned":
        if name not in {None, "UTC", "Etc/UTC"}:
            _warn("a datetime in a job, an event or concoord.encode")
        return text
    if name is None or not rules.current.reads_zones:
        return text
    if time.replace(fold=0).utcoffset() != time.replace(fold=1).utcoffset():
        _warn("a datetime in a repeated or skipped hour")
        return text
    return f"{text}[{name}]"


def _parse(text: str) -> datetime.datetime:
    if not rules.current.reads_zones:
        # Before cluster version 4, the name is invalid. This raises the same error as release 2.2.
        return datetime.datetime.fromisoformat(text)
    fixed, name = zones.split(text)
    zone = zones.find(name)
    if zone is not None and (zoned := zones.with_same_offset(fixed, zone)):
        return zoned
    _warn("a datetime whose zone is unknown here, or has other rules,")
    return fixed


def _warn(subject: str) -> None:
    caller_warnings.add(
        f"{subject} keeps its moment, but gets a fixed offset in place of its time zone. Use "
        "astimezone before you compute with it. A time in timezone.utc gives no such warning"
    )
