"""Migrates the objects of an earlier version of a class, and checks that they fit the new one."""

from __future__ import annotations

import contextlib
import functools
import inspect
from types import FunctionType
from typing import TYPE_CHECKING, Any

from concoord._base import rules, tracebacks
from concoord._base.interface import signature_of
from concoord._base.ready_made import is_ready_made
from concoord._host.code.index_keys import assigned_in
from concoord._host.runtime.functions import without_atomic

if TYPE_CHECKING:
    from collections.abc import Container, Iterator

    from concoord._host.waits import ObjectWaits, Timer

A_MIGRATION = "a method with @concoord.migration"
"""Where a refusal advises to change the objects."""

MIGRATE = "__concoord_migrate__"
MIGRATE_ITEM = "__concoord_migrate_item__"
"""A static method for `(attribute, key, value)`. It changes the value, or returns another one."""


class MigrationError(Exception):
    """The objects don't fit the new code. The message says why and what to do."""


def hook_of(cls: type) -> str | None:
    """Return the name of a user's method that migrates the objects or items of a class, if any."""
    hooks = (it for it in (MIGRATE, MIGRATE_ITEM) if hasattr(cls, it))
    # The hooks of the ready-made classes only convert from earlier releases.
    return next((it for it in hooks if not is_ready_made(getattr(cls, it))), None)


def migrate(instance: Any, name: str) -> None:
    """Call the hook of the object with that name, if its class has one."""
    if hasattr(type(instance), MIGRATE):
        with migrating(instance, name):
            getattr(instance, MIGRATE)()


@contextlib.contextmanager
def migrating(instance: Any, name: str) -> Iterator[None]:
    """Name the object if a block raises an exception."""
    try:
        yield
    except BaseException as error:
        which = f"the {type(instance).__name__} object" + (f" {name!r}" if name else "")
        message = f"{which} can't be migrated:\n{tracebacks.user_text(error)}"
        raise MigrationError(message) from error


def check_attributes(old: Any, new: Any) -> None:
    """Raise an error if the migrated object `old` lacks an attribute of the fresh object `new`."""
    _refuse_missing(old, [name for name in getattr(new, "__dict__", ()) if not hasattr(old, name)])


def lacked_attributes(instance: Any) -> set[str]:
    """Return the attributes that an object lacks, although its constructor may set them."""
    cls: Any = type(instance)
    own = object.__getattribute__(instance, "__dict__") if cls.__dictoffset__ else ()
    return lacked_by_class(cls).difference(own)


def check_assigned(old: Any, lacked_before: set[Any]) -> None:
    """Do what `check_attributes` does, for a class whose constructor needs arguments."""
    _refuse_missing(old, sorted(lacked_attributes(old) - lacked_before))


@functools.cache
def lacked_by_class(cls: Any) -> set[str]:
    """Return the attributes that the constructor may set, and for which the class has no value."""
    return {name for name in assigned_by_class(cls) if not hasattr(cls, name)}


@functools.cache
def assigned_by_class(cls: Any) -> set[str]:
    """Return the attributes that the constructor may set."""
    return {name for base in cls.__mro__ for name in assigned_in(vars(base).get("__init__"))}


@functools.lru_cache(maxsize=1024)
def accepts(cls: Any, method: str, count: int, *names: str) -> bool:
    """Return False if a method certainly refuses this many positional arguments and these names."""
    function = inspect.getattr_static(cls, method, None)
    # Other decorators may add arguments.
    if type(function) is not FunctionType or hasattr(without_atomic(function), "__wrapped__"):
        return True
    try:
        signature_of(function).bind(None, *range(count), **dict.fromkeys(names))
    except TypeError:
        return False
    return True


def uncallable_timers(instance: Any, waits: ObjectWaits) -> set[str | int]:
    """Return the timers of an object that its class can't run.

    A timer whose method is missing is listed by that method's name. A timer whose arguments the
    method refuses is listed by its number.
    """
    lacked = {it.method for it in waits.timers if not hasattr(instance, it.method)}
    return {*lacked, *(it.number for it in waits.timers if not _binds(instance, it))}


def _binds(instance: Any, timer: Timer) -> bool:
    cls: Any = type(instance)
    return accepts(cls, timer.method, len(timer.args), *timer.kwargs)


def _refuse_missing(old: Any, missing: list[str]) -> None:
    if missing:
        message = (
            f"existing objects of {type(old).__name__} lack the attribute '{missing[0]}', which "
            f"__init__ now sets: set it in {A_MIGRATION}, too"
        )
        raise MigrationError(message)


def check_waits(
    waits: ObjectWaits,
    objects: dict[Any, tuple[str, Any]],
    lacked: Container[str | int],
    *,
    can_wake: bool,
) -> None:
    """Raise an error if a timer or a parked call would be lost, or if the migration woke a call.

    `objects` has the name and the instance of each object. `lacked` has the timers that the old
    class could not run either, as `uncallable_timers` lists them.
    """
    for timer in waits.timers:
        name, instance = objects[timer.key]
        if timer.method not in lacked and not hasattr(instance, timer.method):
            message = (
                f"a timer will call '{timer.method}' of the {type(instance).__name__} object "
                f"{name!r:.200}, but the new class lacks that method: keep it, or cancel the timer "
                f"in {A_MIGRATION}. The same holds for calls of call_when_lost"
            )
            raise MigrationError(message)
        was_uncallable = timer.method in lacked or timer.number in lacked
        if rules.current.checks_timers and not was_uncallable and not _binds(instance, timer):
            arguments = ", ".join(["..."] * len(timer.args) + [f"{it}=..." for it in timer.kwargs])
            message = (
                f"a timer will call {timer.method}({arguments}) of the {type(instance).__name__} "
                f"object {name!r:.200}, but the new method takes other arguments: keep its "
                f"parameters and give new ones defaults, or replace the timer in {A_MIGRATION}"
            )
            raise MigrationError(message)
    if not can_wake and any(it.key in objects for it in waits.parked.values()):
        message = "calls are waiting, so the new class needs a method with _concoord_command"
        raise MigrationError(message)
    # A migration is not a step of the log, so it can't deliver replies.
    if waits.take_woken():
        message = "a migration can't wake calls: do that in a method that call_later(0, ...) calls"
        raise MigrationError(message)
