"""Marks the methods whose values the history keeps or leaves out, and finds them in a class."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

from concoord._base.inherited_mark import RECORDED, UNRECORDED, InheritedMark
from concoord._base.interface import CREATE, INIT
from concoord._base.old_names import keep_old_name

if TYPE_CHECKING:
    from collections.abc import Callable

F = TypeVar("F", bound="Callable[..., Any]")


def recorded(target: F) -> F:
    """Add the arguments, results and exception texts of a method to the history.

    >>> @concoord.recorded
    ... class Wallet:
    ...     def deposit(self, cents):
    ...         self.cents = cents

    Without this mark, the history shows only which client has called a method, when, and the class
    of an exception. Clients that `watch` the object and may read its history get the arguments,
    too. Secret types, such as pydantic's `SecretStr`, are always masked, and a method that
    annotates a parameter with one records no values. The mark also covers subclasses, and the
    methods that override a marked one.

    The mark affects only new records. To delete the earlier ones, close the folder or stop the
    replica, and delete `history-*` in its data folder.

    Args:
        target: A method, or a class to mark all its methods.
    """
    RECORDED.put_on(target)
    return target


def unrecorded(target: F) -> F:
    """Keep the values of a method out of the history, although its class is `concoord.recorded`.

    >>> @concoord.recorded
    ... class User:
    ...     @concoord.unrecorded
    ...     def set_secret(self, secret):
    ...         self.secret = secret

    The mark wins over `concoord.recorded`. It also covers the calls that the method makes through
    `concoord.get`, and the methods that override it. But a recorded method shows its own
    arguments, even if it passes them to an unrecorded one.

    Args:
        target: A method, or a class to mark all its methods.
    """
    UNRECORDED.put_on(target)
    return target


def marked_methods(mark: InheritedMark, cls: type) -> set[str] | None:
    """Return the names under which the marked methods of a class are called; `None` for all."""
    if hasattr(cls, mark.attribute):
        return None
    names = mark.methods_of(cls)
    return names | {INIT, CREATE} if names & {"__init__", "__new__", "__post_init__"} else names


keep_old_name(__name__)
