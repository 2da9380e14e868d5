"""Lets a client recognize that a method has returned `self`, although the result is a copy.

If the called object is itself a value, such as a dataclass, the worker sends a copy of it, with the
further attribute `ATTRIBUTE`. The client notes each such copy when it decodes it. A proxy from
`Session.get` then returns itself in place of the copy. All other proxies return the copy.
"""

from __future__ import annotations

import collections
import operator
import weakref
from typing import Any

from concoord._concoord import TRANSACTION_CALLS_MAX

ATTRIBUTE = "__class__"
"""Marks the copy of the called object. It is not compared with the fields.

No field can have this name, because every class already has such an attribute.
"""

_copies: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
"""The copies of called objects that this process has decoded, by their ids."""

_with_slots: collections.OrderedDict[int, Any] = collections.OrderedDict()
"""The copies of called objects that allow no weak reference. Only the latest are kept."""


class OwnCopy:
    """Wraps the called object as a result in a worker, so that the encoder adds `ATTRIBUTE`."""

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        """Wrap the called object."""
        self.value = value

    def __reduce__(self) -> tuple[Any, ...]:
        """Make pickle load the wrapped object without its wrapper."""
        return operator.getitem, ((self.value,), 0)


def note(value: Any) -> None:
    """Remember that a decoded value had `ATTRIBUTE`."""
    if type(value).__weakrefoffset__:
        _copies[id(value)] = value
        return
    _with_slots[id(value)] = value
    if len(_with_slots) > TRANSACTION_CALLS_MAX:
        _with_slots.popitem(last=False)


def take(value: Any) -> bool:
    """Return whether a result was decoded with `ATTRIBUTE`, and forget that result."""
    noted = _copies if type(value).__weakrefoffset__ else _with_slots
    return noted.pop(id(value), None) is not None
