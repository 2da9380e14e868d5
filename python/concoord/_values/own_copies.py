"""Tells a client that a result is the called object, although it travels as a copy.

The proxies of `Session.get` replace such a copy by themselves. All others keep it.
"""

from __future__ import annotations

import collections
import operator
import weakref
from typing import Any

from concoord._concoord import TRANSACTION_CALLS_MAX

ATTRIBUTE = "__class__"
"""The uncompared attribute of such a copy. Older clients drop it, since all classes have it."""

_copies: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()

_with_slots: collections.OrderedDict[int, Any] = collections.OrderedDict()
"""The latest copies that allow no weak reference."""


class OwnCopy:
    """Takes the place of such a result until that is encoded or copied."""

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        """Stand for this object."""
        self.value = value

    def __reduce__(self) -> tuple[Any, ...]:
        """Make a copy the value itself."""
        return operator.getitem, ((self.value,), 0)


def note(value: Any) -> None:
    """Remember a value that has arrived with the attribute."""
    if type(value).__weakrefoffset__:
        _copies[id(value)] = value
        return
    _with_slots[id(value)] = value
    if len(_with_slots) > TRANSACTION_CALLS_MAX:
        _with_slots.popitem(last=False)


def take(value: Any) -> bool:
    """Return whether a result has arrived with the attribute, and forget it."""
    noted = _copies if type(value).__weakrefoffset__ else _with_slots
    return noted.pop(id(value), None) is not None
