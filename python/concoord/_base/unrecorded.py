"""Marks the methods whose values the history leaves out, and finds them in a class."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

from concoord._base.inherited_mark import UNRECORDED
from concoord._base.interface import CREATE, INIT
from concoord._base.old_names import keep_old_name

if TYPE_CHECKING:
    from collections.abc import Callable

F = TypeVar("F", bound="Callable[..., Any]")


def unrecorded(target: F) -> F:
    """Keep the arguments, results and exception texts of a method out of the history.

    >>> @concoord.atomic
    ... class User:
    ...     @concoord.unrecorded
    ...     def set_secret(self, secret):
    ...         self.secret = secret

    The history still shows which client has called the method, and when. The mark also covers the
    calls that the method makes through `concoord.get`, and the methods that override it. Clients
    that `watch` the object get the name of the method, without its arguments.

    Args:
        target: A method, or a class to mark all its methods.
    """
    UNRECORDED.put_on(target)
    return target


def unrecorded_methods(cls: type) -> set[str] | None:
    """Return the names under which the unrecorded methods of a class are called; `None` for all."""
    if hasattr(cls, UNRECORDED.attribute):
        return None
    names = UNRECORDED.methods_of(cls)
    return names | {INIT, CREATE} if names & {"__init__", "__new__", "__post_init__"} else names


keep_old_name(__name__)
