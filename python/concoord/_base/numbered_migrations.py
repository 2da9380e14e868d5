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

    Each object remembers a number, and runs only the migrations above that number. A new object
    starts with the highest number of its class and its bases. Give a new migration a higher number
    than all that have run, even if a rollback has removed them. You may delete old migrations, but
    the one with the highest number must stay. If you edit a migration that has run, the upgrade
    warns. If you change both its body and its name, the upgrade is refused. Clients can't call a
    migration.

    An upgrade takes a copy of each object through three steps:

    1. The method `__concoord_migrate__(self)` runs, if the class has it. Unlike a migration, this
       method runs in every upgrade that changes a statement of your code.
    2. The object's outstanding migrations run.
    3. The object gets each missing attribute that `__init__` always sets to a constant. Constants
       are literals, members of enums, and names of numbers or strings. So are containers, `Decimal`
       and the classes of `datetime`, if their arguments are constant.

    The upgrade fails if an object then lacks an attribute that `__init__` sets, has another type of
    container there, or has only the old name of an attribute that may have been renamed.

    A migration must be deterministic, which the upgrade doesn't verify. `time.time()` returns the
    time at which the upgrade began. A migration may use `concoord.call_later` and
    `concoord.call_when_lost`, but not `concoord.wake`.

    A migration must also update the instances of data classes that the object contains:

    - A mutable instance without slots still has a removed field. Read the field, and then `del` it.
      Any other instance that has lost a field, and a removed member of an enum, appears as a
      stand-in with the old fields. Replace the stand-in with a new instance.
    - A frozen instance gets the defaults of new fields before the migration runs, and a mutable
      instance gets them afterwards. To test for a field, write `"cents" in vars(item)`.
    - The aliases of a pydantic model, and its validators of the mode `before`, fill only the fields
      that the migration leaves unset. Such a validator must `pop` the old field from its input.
    - If instances serve as keys of a dict or as items of a set, each new field needs a default, and
      different instances must stay different.
    - A class with `__setstate__` or `__reduce__` must convert its old values itself.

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
