"""Marks the methods whose values the history leaves out, and finds them in a class."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

from concoord._interface import CREATE, INIT

if TYPE_CHECKING:
    from collections.abc import Callable

F = TypeVar("F", bound="Callable[..., Any]")

UNRECORDED = "__concoord_unrecorded__"

_marked: set[tuple[str, str]] = set()
"""The module and the qualified name of each marked method. A decorator above may lose the mark."""


def unrecorded(target: F) -> F:
    """Keep the arguments, results and exception texts of a method out of the history.

    The history still shows who has called it, and when. The mark also covers what the method calls
    through `concoord.get`, and methods that override it. On a class, it marks all methods.

    Clients that `watch` the object still get the arguments.
    """
    function: Any = getattr(target, "__func__", target)
    if not callable(function):
        message = f"concoord.unrecorded needs a method or a class, not a {type(target).__name__}"
        raise TypeError(message)
    setattr(function, UNRECORDED, True)
    _marked.add((function.__module__, getattr(function, "__qualname__", "")))
    return target


def unrecorded_methods(cls: type) -> set[str] | None:
    """Return the names under which the unrecorded methods of a class are called; `None` for all."""
    if hasattr(cls, UNRECORDED):
        return None
    names = {
        name
        for base in cls.__mro__
        for name, attribute in vars(base).items()
        if _has_mark(attribute) or (base.__module__, f"{base.__qualname__}.{name}") in _marked
    }
    return names | {INIT, CREATE} if names & {"__init__", "__new__", "__post_init__"} else names


def _has_mark(attribute: object) -> bool:
    # Not `isinstance` or `hasattr` on any attribute, which would run the code of lazy objects.
    if type(attribute) in (staticmethod, classmethod):
        attribute = attribute.__func__  # type: ignore[attr-defined]
    return type(attribute) is type(_has_mark) and hasattr(attribute, UNRECORDED)
