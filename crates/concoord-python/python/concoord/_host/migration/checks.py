"""Migrates the objects of an earlier version of a class, and checks that they fit the new one."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any

from concoord import _traceback
from concoord._host.code.index_keys import assigned_in

if TYPE_CHECKING:
    from collections.abc import Container

    from concoord._host.waits import ObjectWaits

MIGRATE = "__concoord_migrate__"
MIGRATE_ITEM = "__concoord_migrate_item__"
"""A static method for `(attribute, key, value)`. It changes the value, or returns another one."""


class MigrationError(Exception):
    """The objects don't fit the new code. The message says why and what to do."""


def migrate(instance: Any, name: str) -> None:
    """Call the migration of the object with that name, if its class has one."""
    try:
        if hasattr(type(instance), MIGRATE):
            getattr(instance, MIGRATE)()
    except BaseException as error:
        which = f"the {type(instance).__name__} object" + (f" {name!r}" if name else "")
        message = f"{which} can't be migrated:\n{_traceback.user_text(error)}"
        raise MigrationError(message) from error


def check_attributes(old: Any, new: Any) -> None:
    """Raise an error if the migrated object `old` lacks an attribute of the fresh object `new`."""
    _refuse_missing(old, [name for name in getattr(new, "__dict__", ()) if not hasattr(old, name)])


def lacked_attributes(instance: Any) -> set[str]:
    """Return the attributes that an object lacks, although its constructor may set them."""
    cls: Any = type(instance)
    own = object.__getattribute__(instance, "__dict__") if cls.__dictoffset__ else ()
    return {it for it in _set_by_constructor(cls) if it not in own and not hasattr(cls, it)}


def check_assigned(old: Any, lacked_before: set[str]) -> None:
    """As `check_attributes`, for a class whose constructor needs arguments."""
    _refuse_missing(old, sorted(lacked_attributes(old) - lacked_before))


@functools.cache
def _set_by_constructor(cls: Any) -> set[str]:
    return {name for base in cls.__mro__ for name in assigned_in(vars(base).get("__init__"))}


def _refuse_missing(old: Any, missing: list[str]) -> None:
    if missing:
        message = (
            f"existing objects of {type(old).__name__} lack the attribute '{missing[0]}', which "
            f"__init__ now sets: set it in a method {MIGRATE}(self), too"
        )
        raise MigrationError(message)


def check_waits(
    waits: ObjectWaits,
    objects: dict[Any, tuple[str, Any]],
    lacked: Container[str],
    *,
    can_wake: bool,
) -> None:
    """Raise an error if a timer or a parked call would be lost, or if the migration woke a call.

    `objects` has names and instances. The old class lacked the methods in `lacked`, too.
    """
    for timer in waits.timers:
        name, instance = objects[timer.key]
        if timer.method not in lacked and not hasattr(instance, timer.method):
            message = (
                f"a timer will call '{timer.method}' of the {type(instance).__name__} object "
                f"{name!r:.200}, but the new class lacks that method: keep it, or cancel the timer "
                f"in {MIGRATE}. The same holds for calls of call_when_lost"
            )
            raise MigrationError(message)
    if not can_wake and any(it.key in objects for it in waits.parked.values()):
        message = "calls are waiting, so the new class needs a method with _concoord_command"
        raise MigrationError(message)
    # A migration is not a step of the log, so it can't deliver replies.
    if waits.take_woken():
        message = f"{MIGRATE} can't wake calls: do that in a method that call_later(0, ...) calls"
        raise MigrationError(message)
