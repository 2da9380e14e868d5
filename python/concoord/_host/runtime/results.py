"""Replaces method results that can't be sent as they are: iterators, views, and `self`."""

from __future__ import annotations

from typing import Any

from concoord._base import rules
from concoord._host.runtime import copies
from concoord._values import instances, iterators
from concoord._values.kinds import fields_of
from concoord._values.marks import Mark
from concoord._values.own_copies import OwnCopy
from concoord.exception import ResultTooLargeError


def deliverable(instance: Any, result: Any, is_shared: bool, is_inner: bool) -> Any:
    """Return the value that the caller of a method gets for the method's result.

    An iterator or a view is replaced by its items, and `self` by a marker that the caller turns
    into its proxy. `is_shared` says that something else, such as the object, still refers to the
    result. `is_inner` says that the caller is another hosted object.

    Any other result that could already be sent before cluster version 4 is not replaced. If the
    caller is another hosted object, that applies to every value that can be pickled.
    """
    cls: Any = type(result)
    if result is instance and is_inner and rules.current.chains_inner_calls:
        return iterators.substitute(result, Mark.ITSELF)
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
    # The object may store this iterator, and returning it must not use it up. So read a copy.
    return items_of(copies.detached(result) if is_shared else result)


def items_of(iterator: Any) -> iterators.Substitute:
    """Read an iterator to its end, and return its items in a form that can be sent."""
    items = iterators.drained(iterator, ResultTooLargeError)
    return iterators.substitute(iterator, iterators.Items(items))
