"""The list that a caller gets in place of a returned iterator."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator

MOVING_CALLS_MAX = 1000
"""This many calls of `next` leave no gap, however long the list is."""

MOVED_ITEMS_MAX = 10_000
"""A list with at most this many items has no gap, since moving them is quick."""


class _Taken:
    """Fills the place of an item that `next` has taken, until the list removes that place.

    A compiled library may read the list directly. It then finds this object, which is no data, and
    not the item a second time.
    """

    def __repr__(self) -> str:
        return "<an item that next() has taken: pass list(result) in place of the result>"


_TAKEN = _Taken()


class Items(list[Any]):
    """What a caller gets in place of an iterator: a list of the items that also supports `next`.

    Removing the first item of a list moves all others. So after many calls on a long list, `next`
    leaves a *gap* at the front, which the other methods skip or close. A list that has had an
    iterator gets no further gap, since that iterator may still be reading the list directly.
    """

    __module__ = "concoord._values.iterators"  # stored pickles name the class there
    __slots__ = ("_calls", "_gap", "_has_iterator")
    _calls: int
    _gap: int
    _has_iterator: bool

    if not TYPE_CHECKING:  # a checker would accept any attribute

        def __getattr__(self, name: str) -> Any:
            """Return 0 for a slot that is empty. Pickle creates the list without `__init__`."""
            return 0 if name in Items.__slots__ else super().__getattribute__(name)

    def __next__(self) -> Any:
        """Remove the first item, and return it."""
        self._calls += 1
        if (
            self._calls > MOVING_CALLS_MAX
            and len(self) > MOVED_ITEMS_MAX
            and not self._has_iterator
        ):
            item = super().__getitem__(self._gap)
            super().__setitem__(self._gap, _TAKEN)
            self._gap += 1
            return item
        if not self:
            raise StopIteration
        return self.pop(0)

    def __iter__(self) -> Iterator[Any]:
        """Return the iterator of a plain list."""
        self._end_gaps()
        return super().__iter__()

    def __reversed__(self) -> Iterator[Any]:
        """Return the reverse iterator of a plain list."""
        self._end_gaps()
        return super().__reversed__()

    def __len__(self) -> int:
        """Return the number of items that are left."""
        return super().__len__() - self._gap

    def __getitem__(self, index: Any) -> Any:
        """Return an item or a slice. A look at the next item leaves the gap open."""
        if type(index) is int and index >= 0:
            return super().__getitem__(index + self._gap)
        self._close_gap()
        return super().__getitem__(index)

    def __add__(self, other: Any) -> Any:
        """Add as a plain list, so that the other operand may decide the result."""
        return self.copy() + other

    def __mul__(self, other: Any) -> Any:
        """Multiply as a plain list, for the same reason."""
        return self.copy() * other

    def __radd__(self, other: object) -> Any:
        """Close the gap before `other + self` reads this list directly."""
        self._close_gap()
        return NotImplemented

    def __getstate__(self) -> None:
        """Let pickles and copies have only the items."""

    def _end_gaps(self) -> None:
        self._close_gap()
        self._has_iterator = True

    def _close_gap(self) -> None:
        if self._gap:
            super().__delitem__(slice(self._gap))
            self._gap = 0


def _after_closing_gaps(method: Any) -> Any:
    @functools.wraps(method)
    def call(*args: Any, **kwargs: Any) -> Any:
        for each in args:
            if type(each) is Items:
                each._close_gap()  # noqa: SLF001 - this function is one of its methods
        return method(*args, **kwargs)

    return call


for _name in (
    "__contains__", "__delitem__", "__eq__", "__ge__", "__gt__", "__iadd__", "__imul__", "__le__",
    "__lt__", "__ne__", "__repr__", "__rmul__", "__setitem__", "clear", "copy", "count", "extend",
    "index", "insert", "pop", "remove", "reverse", "sort",
):  # fmt: skip
    setattr(Items, _name, _after_closing_gaps(getattr(list, _name)))
