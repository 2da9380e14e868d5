"""Finds the methods that `@concoord.atomic` on a class marks, and replaces them by atomic ones.

The decorator marks its own class. A subclass inherits only the attribute `ATOMIC_CLASS`, and gets
its atomic methods when a worker or `LocalObjects` hosts it. An inherited method becomes atomic
through a copy in the atomic class, so the base class stays unchanged.
"""

from __future__ import annotations

import inspect
from types import FunctionType
from typing import TYPE_CHECKING, Any

from concoord._base.facets import CONTAINERS
from concoord._base.interface import ATOMIC_CLASS, READ_ONLY
from concoord._base.numbered_migrations import migrations_of

if TYPE_CHECKING:
    from collections.abc import Callable

COPIES = "__concoord_atomic_copies__"
"""The attribute of an atomic class that has the inherited methods which it has copied, by name."""


def is_atomic_class(cls: type) -> bool:
    """Return whether a class or one of its bases has the decorator `concoord.atomic`."""
    return any(ATOMIC_CLASS in vars(base) for base in cls.__mro__)


def mark_methods(cls: type, make_atomic: Callable[[FunctionType], Any]) -> None:
    """Make the public methods of an atomic class and of its atomic bases atomic.

    `make_atomic` returns the atomic form of a function. Marking a class again changes nothing.
    """
    for base in filter(is_atomic_class, reversed(cls.__mro__)):
        if COPIES not in vars(base):
            _check_copies(base)
            _mark_own_methods(base, make_atomic)


def _mark_own_methods(cls: type, make_atomic: Callable[[FunctionType], Any]) -> None:
    owners = {name: base for base in reversed(cls.__mro__) for name in vars(base)}
    migrations = migrations_of(cls).values()
    copies = {}
    for name, owner in owners.items():
        function = vars(owner)[name]
        # A copy of a method of a container would count as an override, and so turn its reading
        # methods into writes. The worker makes the calls of such a method atomic instead.
        if name.startswith("_") or owner in CONTAINERS or not _may_write(function):
            continue
        marked = function if function in migrations else make_atomic(function)
        if marked is function:
            continue
        if owner is not cls:
            copies[name] = function
            # Pickle finds a stored function by these two names.
            marked.__module__ = cls.__module__
            marked.__qualname__ = f"{cls.__qualname__}.{name}"
        setattr(cls, name, marked)
    setattr(cls, COPIES, copies)


def _may_write(member: object) -> bool:
    """Return whether a member of a class is an ordinary method that may change its object."""
    if type(member) is not FunctionType or hasattr(member, READ_ONLY):
        return False
    # No call runs the code of an `async def`.
    return not inspect.iscoroutinefunction(member) and not inspect.isasyncgenfunction(member)


def _check_copies(cls: type) -> None:
    """Raise `TypeError` if the copy of an inherited method hides an override in another base."""
    for position, copier in enumerate(cls.__mro__):
        for name in vars(copier).get(COPIES, ()):
            later = cls.__mro__[position + 1 :]
            owner = next(it for it in later if _defines(it, name))
            if owner not in copier.__mro__:
                raise TypeError(
                    f"{cls.__name__} would skip {owner.__name__}.{name}, because its atomic base "
                    f"{copier.__name__} comes first and has that method, too: list "
                    f"{owner.__name__} before {copier.__name__} among the bases"
                )


def _defines(cls: type, name: str) -> bool:
    """Return whether a class has a member of its own, which is no copy of an inherited method."""
    return name in vars(cls) and name not in vars(cls).get(COPIES, ())
