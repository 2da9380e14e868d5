"""Replaces the results that can't leave their object: iterators, views, and the object itself."""

from __future__ import annotations

from typing import Any

from concoord._host.runtime import copies
from concoord._values import instances, iterators
from concoord._values.kinds import fields_of
from concoord._values.marks import Mark
from concoord._values.own_copies import OwnCopy
from concoord.exception import ResultTooLargeError


def deliverable(instance: Any, result: Any, is_shared: bool, is_inner: bool) -> Any:
    """Return what the caller of a method gets. `is_shared` says that others refer to the result.

    What could travel before version 4 stays as it is. For another object, that is all that can be
    pickled.
    """
    cls: Any = type(result)
    if instances.can_encode(cls):
        is_own = result is instance and not is_inner and not issubclass(cls, (tuple, BaseException))
        return OwnCopy(result) if is_own and fields_of(cls) is not None else result
    if result is instance:
        is_copied = is_inner and copies.can_copy(result)
        return result if is_copied else iterators.substitute(result, Mark.ITSELF)
    is_iterator = iterators.is_iterator(result)
    is_lazy = is_iterator or iterators.is_view(result, instance)
    if not is_lazy or (is_inner and copies.can_copy(result)):
        return result
    if not is_iterator:
        return iterators.substitute(result, iterators.contents(result))
    # The object may store the iterator, and a read must not advance it.
    return items_of(copies.detached(result) if is_shared else result)


def items_of(iterator: Any) -> iterators.Substitute:
    """Read all items of an iterator."""
    items = iterators.drained(iterator, ResultTooLargeError)
    return iterators.substitute(iterator, iterators.Items(items))
