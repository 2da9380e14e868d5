"""Explains what to do with a value that can't be sent."""

from __future__ import annotations

from typing import TYPE_CHECKING

from concoord._base import rules
from concoord._values.forwarding import Forwarding

if TYPE_CHECKING:
    from collections.abc import Callable

FOR_SENTINEL = "a sentinel exists only in its own process. Use None or a member of an enum"

advisers: list[Callable[[object], str | None]] = []
"""A module that creates unsendable values, such as `sorted_dict.py`, adds a function for them."""


def advice(value: object) -> str | None:
    """Return what to send in place of a value that has no encoding."""
    if not rules.current.explains_mistakes:
        return None
    if Forwarding in type(value).__mro__:
        return "a proxy stays in its program. Pass the name of its object"
    for adviser in advisers:
        if text := adviser(value):
            return text
    bases = {it.__name__.lower() for it in type(value).__mro__}
    if "sentinel" in bases:
        return FOR_SENTINEL
    return "convert it with dict(...)" if bases & {"frozendict", "mappingproxy"} else None
