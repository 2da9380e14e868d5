"""The decorators for methods of replicated classes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

from concoord._base.inherited_mark import INTERNAL
from concoord._base.interface import READ_ONLY
from concoord._base.old_names import keep_old_name

if TYPE_CHECKING:
    from collections.abc import Callable

F = TypeVar("F", bound="Callable[..., Any]")


def readonly(method: F) -> F:
    """Mark a method that does not change its object.

    >>> @concoord.atomic
    ... class Cart:
    ...     def __init__(self):
    ...         self.prices = [3, 4]
    ...
    ...     @concoord.readonly
    ...     def total(self):
    ...         return sum(self.prices)
    >>> LocalObjects(Cart).get(Cart, "ada").total()
    7

    A call of a read-only method is faster than other calls, because the replicas don't write it to
    their log. The right `--read` is enough for the call. The call creates no object: for a missing
    object, the method runs on a temporary instance, if the constructor needs no arguments. For a
    property, put the decorator below `@property`.

    If a read-only method changes its object nevertheless, the copies on the replicas diverge. A
    `Cluster` of `concoord.testing` detects that mistake: the call raises `NonDeterministicError`.
    """
    setattr(method, READ_ONLY, True)
    return method


def internal(method: F) -> F:
    """Mark a method that only other objects may call, through `concoord.get`.

    >>> @concoord.atomic
    ... class Stock:
    ...     @concoord.internal
    ...     def reserve(self):
    ...         return "reserved"
    >>> @concoord.atomic
    ... class Cart:
    ...     def buy(self):
    ...         return concoord.get(Stock, "tea").reserve()
    >>> LocalObjects(Stock, Cart).get(Cart, "ada").buy()
    'reserved'

    For clients, the method does not exist, whatever rights their tokens have. A method that
    overrides an internal method is internal, too.

    Raises:
        TypeError: The decorator was put on a class.
    """
    if isinstance(method, type):
        message = "concoord.internal needs a method, not a class"
        raise TypeError(message)
    INTERNAL.put_on(method)
    return method


keep_old_name(__name__)
