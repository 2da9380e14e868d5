"""Warns of an assignment to an instance within the copy of an attribute.

Such an instance can't refuse it, as containers do: a subclass would not equal the original. So its
attributes are compared later: in a worker at the end of the call, and elsewhere when it is freed.
"""

from __future__ import annotations

import contextlib
import weakref
from typing import Any, NamedTuple

from concoord import _program_warnings


class _Watched(NamedTuple):
    class_name: str
    attributes: dict[str, Any]
    """The `__dict__` of the instance. It outlives the instance."""
    first: dict[str, Any]

    def warnings(self) -> list[str]:
        return [
            f"{self.class_name}.{name} was changed only in the copy of an attribute, so the change "
            "is lost: call a method of the object that makes it, or change a copy.copy() of it"
            for name, value in self.first.items()
            if self.attributes.get(name) is not value
        ]


_by_id: dict[int, _Watched] = {}

_of_this_call: list[object] | None = None
"""The watched instances, so that their ids stay theirs. `None` outside of a worker."""


def begin_call() -> None:
    """Stop watching the copies of earlier calls."""
    global _of_this_call
    _of_this_call = []
    _by_id.clear()


def watch(instance: object) -> None:
    """Note the public attributes that an instance has now."""
    attributes = getattr(instance, "__dict__", {})
    first = {name: value for name, value in attributes.items() if not name.startswith("_")}
    watched = _Watched(type(instance).__name__, attributes, first)
    if _of_this_call is not None:
        _of_this_call.append(instance)
        _by_id[id(instance)] = watched
    elif first:
        with contextlib.suppress(TypeError):  # it has no weak references
            weakref.finalize(instance, _warn_program, id(instance))
            _by_id[id(instance)] = watched


def is_watching() -> bool:
    """Return whether any instance is watched."""
    return bool(_by_id)


def note_sent(instance: object) -> None:
    """Accept the changes of an instance so far, since they go somewhere."""
    if watched := _by_id.get(id(instance)):
        watched.first.update({name: watched.attributes.get(name) for name in watched.first})


def warnings_of_call() -> list[str]:
    """Return a warning for each change that the running call of a worker has made."""
    if not _of_this_call:
        return []
    return [text for watched in _by_id.values() for text in watched.warnings()]


def _warn_program(instance_id: int) -> None:
    if watched := _by_id.pop(instance_id, None):
        _program_warnings.show(watched.warnings(), may_raise=False)
