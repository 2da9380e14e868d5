"""Explains what to do with a value that can't be sent."""

from __future__ import annotations

from concoord._base import rules
from concoord._host.runtime import copies, sorted_dict
from concoord._host.state import sentinels
from concoord._values.forwarding import Forwarding


def advice(value: object) -> str | None:
    """Return what to send in place of a value that has no encoding."""
    if not rules.current.explains_mistakes:
        return None
    if type(value) is sorted_dict.SortedDict or type(value).__module__ == sorted_dict.__name__:
        return copies.NOT_SENT
    bases = {it.__name__.lower() for it in type(value).__mro__}
    if Forwarding in type(value).__mro__:
        return "a proxy stays in its program. Pass the name of its object"
    if "sentinel" in bases or sentinels.names_of(value):
        return "a sentinel exists only in its own process. Use None or a member of an enum"
    return "convert it with dict(...)" if bases & {"frozendict", "mappingproxy"} else None
