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


_of_this_call: list[_Watched] | None = None
"""`None` outside of a worker."""


def begin_call() -> None:
    """Stop watching the copies of earlier calls."""
    global _of_this_call
    _of_this_call = []


def watch(instance: object) -> None:
    """Note the public attributes that an instance has now."""
    attributes = getattr(instance, "__dict__", {})
    first = {name: value for name, value in attributes.items() if not name.startswith("_")}
    watched = _Watched(type(instance).__name__, attributes, first)
    if _of_this_call is not None:
        _of_this_call.append(watched)
    elif first:
        with contextlib.suppress(TypeError):  # it has no weak references
            weakref.finalize(instance, lambda: _program_warnings.show(watched.warnings()))


def warnings_of_call() -> list[str]:
    """Return a warning for each change that the running call has made."""
    return [text for watched in _of_this_call or () for text in watched.warnings()]
