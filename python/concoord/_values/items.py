"""Decides which results of calls are *items*: parts of the object, which arrive as frozen copies.

In plain Python, `tags["tea"].append("ada")` changes `tags`. Through a proxy it would change only a
copy, so that copy refuses the change, as the copy of an attribute does. The result of a user's own
method is no item, and neither is a value that has left the object, as the result of `pop` has.
"""

from __future__ import annotations

import opcode
from typing import TYPE_CHECKING, Any

from concoord._base import rules
from concoord._base.facets import Facet, Reach, declared
from concoord._values.frozen import frozen, unfrozen

if TYPE_CHECKING:
    from types import FrameType

LOOKUPS = "get", "setdefault", "values", "items"
"""The methods of a mapping that return its items."""

_LOOPS = "__iter__", "__reversed__"
_OPERATORS = "__getitem__", *_LOOPS

CALLS = {
    method: name
    for name in (*_OPERATORS, *LOOKUPS)
    for method in (name, *(Facet(reach, name, is_called=True).method for reach in Reach))
}
"""The names of all calls that may return items, each with the name of its method or operator."""

_STANDARD_MODULES = "builtins", "collections", "collections.abc"

_CACHE = bytes([opcode.opmap["CACHE"]])
_TWO_COPIES = bytes([opcode.opmap["COPY"]] * 2)
_WINDOW_BYTES = 64
"""Enough bytecode for three instructions with their caches."""


def returns_items(cls: type, method: str) -> bool:
    """Return whether a call is a loop, `[]`, or a lookup that a standard mapping defines."""
    name = CALLS.get(method)
    if name is None or not rules.current.freezes_items:
        return False
    if name in _OPERATORS:
        return True
    found = declared(cls, name)
    # An atomic class has its own wrappers of its inherited methods.
    found = getattr(found, "__wrapped__", found)
    return getattr(getattr(found, "__objclass__", found), "__module__", "") in _STANDARD_MODULES


def frozen_items(method: str, arguments: tuple[Any, ...], result: Any) -> Any:
    """Freeze the result of a call that returns items."""
    name = CALLS[method]
    # Between objects, an iterator arrives as a copy if it can be pickled. It may be endless.
    if name in _LOOPS and not isinstance(result, list):
        return map(frozen, result)
    # Such a list is no part of the object. Only its elements are.
    is_slice = name == "__getitem__" and slice in map(type, arguments)
    is_new = type(result) is list and (is_slice or name in ("values", "items"))
    return unfrozen(frozen(result)) if is_new else frozen(result)


def is_assigned_back(frame: FrameType) -> bool:
    """Return whether a frame is reading the item of a statement such as `tags["tea"] += more`.

    That statement stores the changed item again, so its change is not lost. In contrast, the change
    of `names = tags["tea"]; names += more` would be lost. Only the bytecode tells the two apart:
    just before the read, the first statement copies the container and the key for its assignment.
    """
    end = frame.f_lasti + 1
    operations = frame.f_code.co_code[max(0, frame.f_lasti - _WINDOW_BYTES) : end : 2]
    return operations.replace(_CACHE, b"")[-3:-1] == _TWO_COPIES
