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
    """Mark a method that does not change the object, so that its calls need not be logged.

    If a marked method changes the object nevertheless, the replicas diverge. Clusters of
    `concoord.testing` detect this: the call raises `NonDeterministicError`.
    """
    setattr(method, READ_ONLY, True)
    return method


def internal(method: F) -> F:
    """Mark a method that only other hosted objects may call, through `concoord.get`.

    For clients it does not exist, whatever rights their tokens have. Neither does a method that
    overrides it.
    """
    if isinstance(method, type):
        message = "concoord.internal needs a method, not a class"
        raise TypeError(message)
    INTERNAL.put_on(method)
    return method


keep_old_name(__name__)
