"""The steps of a migration, in the worker with the new code. `by_name.py` explains them."""

from __future__ import annotations

import contextlib
import io
import pickle
from typing import TYPE_CHECKING, Any

from concoord import _traceback
from concoord._concoord import sort_key
from concoord._host.migration import by_name
from concoord._host.migration.checks import (
    MIGRATE,
    MIGRATE_ITEM,
    MigrationError,
    check_attributes,
    check_waits,
    migrate,
)
from concoord._host.runtime import determinism

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterator

    from concoord._host.runtime.scope import Separate
    from concoord._host.waits import Key


def open_pipe(descriptor: int) -> io.BufferedReader[io.FileIO]:
    """Open a pipe from the replica."""
    return io.BufferedReader(io.FileIO(descriptor, closefd=False), 1 << 20)


@contextlib.contextmanager
def restoring(what: str = "the objects") -> Iterator[None]:
    """Load what other code has written. Turn errors into advice."""
    try:
        yield
    except MigrationError:
        raise
    except BaseException as error:
        message = f"the new code can't restore {what}:\n{_traceback.user_text(error)}"
        if isinstance(error, ModuleNotFoundError):
            message += (
                "\nStored values have classes of that module. For this upgrade, keep a module "
                "of that name that imports them, and import it in the new one."
            )
        elif "Can't get attribute" in str(error):
            message += "\nIf you renamed that class, add `OldName = NewName` for this upgrade."
        raise MigrationError(message) from error


def migrate_all(
    scope: Separate,
    objects: list[tuple[Key, Key, Any, Any]],
    state: Callable[[], Any],
    lacked: Container[str] = (),
    *,
    can_wake: bool,
) -> None:
    """Migrate the objects that were just loaded and that share the current scope. Check them.

    Each has its key, its key in the waits, and a new object of its class. `state` returns all
    that will be stored. `lacked` has the methods of timers that the old class lacked.
    """
    waits, draws = scope.waits, determinism.draws
    for key, key_in_waits, instance, _ in objects:
        waits.key, scope.name, draws.step = key_in_waits, key[1], ("migration", key)
        migrate(instance, key[1])
    # An object that is migrated alone must not get the same defaults as all others.
    own = [key for key, key_in_waits, _, _ in objects if key != key_in_waits]
    waits.key, draws.step = None, ("defaults", *own)
    by_name.set_defaults()
    determinism.end()
    by_name.check(state)
    for _, _, instance, new in objects:
        check_attributes(instance, new)
    named = {key_in_waits: (key[1], instance) for key, key_in_waits, instance, _ in objects}
    check_waits(waits, named, lacked, can_wake=can_wake)


def migrate_item(cls: type, name: str, attribute: str, stored_key: bytes, pickled: bytes) -> Any:
    """Return the key and the value of an exported item, which belongs to the object `name`."""
    which = f"an item in '{attribute}' of the {cls.__name__} object {name!r:.200}"
    with restoring(which), determinism.unguarded():
        key, value = pickle.loads(pickled)  # noqa: S301 - from this replica
    try:
        if hasattr(cls, MIGRATE_ITEM):
            replacement = getattr(cls, MIGRATE_ITEM)(attribute, key, value)
            value = value if replacement is None else replacement
        by_name.set_defaults()
        determinism.end()
        by_name.check(lambda: (key, value))
        is_in_place = sort_key(key) == stored_key
    except MigrationError as error:
        raise MigrationError(f"{which}: {str(error).replace(MIGRATE, MIGRATE_ITEM)}") from None
    except BaseException as error:
        raise MigrationError(
            f"{which} can't be migrated:\n{_traceback.user_text(error)}"
        ) from error
    if not is_in_place:
        message = f"{which} has the key {key!r:.200}, which the new code would sort elsewhere"
        raise MigrationError(message)
    return key, value
