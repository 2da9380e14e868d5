"""Tells an operator which edit replaces a value that can't be pickled."""

from __future__ import annotations

from typing import Any

from concoord._base import edit_command
from concoord._base.paths import MISSING, Path, storage_of
from concoord._host.state.records import TIMER_ARGUMENTS

_SELF = "self."


def for_unpicklable(class_name: str, name: str, instance: Any, attribute: str | None) -> str:
    """Return a sentence with the command. `attribute` is the part to blame, as in `self.cache`."""
    if attribute == TIMER_ARGUMENTS:
        return ""
    assignment = _assignment(instance, attribute or "")
    command = edit_command.in_backquotes(class_name, name, assignment)
    return f"To replace the whole value, fill in any words in capitals, and run {command}"


def _assignment(instance: Any, attribute: str) -> str:
    names = attribute.removeprefix(_SELF).split(".") if attribute.startswith(_SELF) else []
    # The attribute may be inside of a value through which no path passes.
    for count in range(len(names), 0, -1):
        try:
            path = Path(".".join(names[:count]))
        except ValueError:
            continue
        value = path.follow(instance)
        if value is MISSING:
            continue
        # A container may have other data beside the value to blame, so never advise to drop it.
        storage = storage_of(type(value))
        if storage.is_dict:
            return f"{path.text}.KEY:=null"
        return f"{path.text}:=JSON" if storage.is_open else f"{path.text}:=null"
    return "PATH:=JSON"
