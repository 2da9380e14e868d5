"""The decorator `concoord.migration`, and the function that finds the migrations of a class."""

from __future__ import annotations

import inspect
import sys
from typing import TYPE_CHECKING, Any, TypeVar

from concoord._base.inherited_mark import INTERNAL
from concoord._base.old_names import keep_old_name

if TYPE_CHECKING:
    from collections.abc import Callable

F = TypeVar("F", bound="Callable[[Any], object]")

NUMBER_MAX = (1 << 63) - 1
LISTED = "__concoord_migrations__"


def migration(number: int) -> Callable[[F], F]:
    """Mark a method as a migration, which an upgrade runs once for each existing object.

    >>> @concoord.atomic
    ... class Product:
    ...     def __init__(self):
    ...         self.cents = 0  # the earlier code had self.dollars
    ...
    ...     @concoord.migration(1)
    ...     def use_cents(self):
    ...         self.cents = round(self.dollars * 100)
    ...         del self.dollars

    Clients can't call a migration. A new object needs no migration, so it counts as having run all
    migrations of its class.

    Args:
        number: The number of the migration, from 1. Migrations run in the order of their numbers.

    Raises:
        TypeError: `number` is no int, or the decorated function is no plain method of a class.
        ValueError: `number` is out of range.
    """
    if type(number) is not int:
        raise TypeError("concoord.migration needs a number, as in @concoord.migration(1)")
    if not 1 <= number <= NUMBER_MAX:
        raise ValueError(f"the number of a migration must be from 1 to {NUMBER_MAX}")

    def mark(method: F) -> F:
        # Register the method in a dict in the body of its class. A mark on the method would not be
        # enough, because another decorator or a later method of the same name could hide it.
        body = sys._getframe(1).f_locals  # noqa: SLF001 - the class does not exist yet
        is_lazy = inspect.iscoroutinefunction(method) or inspect.isgeneratorfunction(method)
        if "__qualname__" not in body or not inspect.isfunction(method) or is_lazy:
            raise TypeError("concoord.migration needs a plain method in the body of a class")
        _add(body.setdefault(LISTED, {}), number, method)
        INTERNAL.put_on(method)
        return method

    return mark


def migrations_of(cls: type) -> dict[int, Any]:
    """Return the migration methods of a class and its bases, keyed and sorted by number."""
    found: dict[int, Any] = {}
    for base in cls.__mro__:
        for number, method in vars(base).get(LISTED, {}).items():
            _add(found, number, method)
    return dict(sorted(found.items()))


def _add(found: dict[int, Any], number: int, method: Any) -> None:
    if (other := found.setdefault(number, method)) is not method:
        names = f"{other.__qualname__} and {method.__qualname__}"
        raise TypeError(f"{names} are both migration {number}: each needs its own number")


keep_old_name(__name__)
