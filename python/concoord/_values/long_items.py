"""The items of a long iterator in a client, where `next` must not move all remaining items.

`next` removes the first item of an `Items`, and a list then moves all its other items. So a loop
of `next` would take quadratic time. A `LongItems` leaves a *gap* of placeholders at its front
instead. Each other method of `list` closes the gap before it runs.

Compiled code can read a list without calling its methods, and would then see the gap. So the first
calls of `next`, which often skip a header, leave none. Workers have no `LongItems`, since their
driver is such code.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

from concoord._base import rules
from concoord._values.iterators import Items

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

SHORT_MAX = 4096
"""Moving this many items takes about as long as the call of `next` itself."""

MOVES_MAX = 100
"""How many calls of `next` move the remaining items, before later calls leave a gap."""

_LIST_METHODS = (
    "__add__", "__contains__", "__delitem__", "__eq__", "__ge__", "__getitem__", "__gt__",
    "__iadd__", "__imul__", "__le__", "__lt__", "__mul__", "__ne__", "__repr__", "__rmul__",
    "__setitem__", "append", "clear", "copy", "count", "extend", "index", "insert", "pop", "remove",
    "reverse", "sort",
)  # fmt: skip


def received_items(items: list[Any]) -> Items:
    """Return what the receiver of an iterator gets for its items."""
    return Items(items) if len(items) <= SHORT_MAX or rules.is_worker else LongItems(items)


class _Removed:
    """The placeholder in a gap. Code that reads it fails, and so can't use an item twice."""


class LongItems(Items):
    """An `Items` for which `next` takes constant time."""

    __slots__ = ("_gap", "_moves_left")

    def __init__(self, items: Iterable[Any] = ()) -> None:
        """Take the items."""
        super().__init__(items)
        self._gap = 0
        self._moves_left: float = MOVES_MAX

    def __next__(self) -> Any:
        """Remove the first item, and return it."""
        if self._moves_left > 0 or not self:
            self._moves_left -= 1
            self._close_gap()
            return super().__next__()
        item = list.__getitem__(self, self._gap)
        list.__setitem__(self, self._gap, _Removed)
        self._gap += 1
        return item

    def __len__(self) -> int:
        """Return the number of remaining items."""
        return super().__len__() - self._gap

    def __iter__(self) -> Iterator[Any]:
        """Iterate over the remaining items."""
        self._forbid_gaps()
        return super().__iter__()

    def __reversed__(self) -> Iterator[Any]:
        """Iterate over the remaining items, from the last one."""
        self._forbid_gaps()
        return super().__reversed__()

    def __radd__(self, other: object) -> Any:
        """Close the gap, and leave the addition to the list on the left."""
        self._close_gap()
        return NotImplemented

    def __reduce_ex__(self, _protocol: object) -> Any:
        """Make each copy an ordinary `Items`."""
        return Items, (), None, iter(self.copy())

    def _forbid_gaps(self) -> None:
        # An iterator of a list is compiled code, and may still be in use at a later `next`.
        self._close_gap()
        self._moves_left = math.inf

    def _close_gap(self) -> None:
        list.__delitem__(self, slice(self._gap))
        self._gap = 0


def _closing_gaps(name: str) -> Any:
    def method(*args: Any, **kwargs: Any) -> Any:
        for value in args:
            if type(value) is LongItems:
                value._close_gap()  # noqa: SLF001 - this is a method of that class
        return getattr(list, name)(*args, **kwargs)

    return method


for _name in _LIST_METHODS:
    setattr(LongItems, _name, _closing_gaps(_name))
