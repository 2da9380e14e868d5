"""The steps of a migration, in the worker with the new code. `by_name.py` explains them."""

from __future__ import annotations

import io
from typing import TYPE_CHECKING, Any

from concoord._base import tracebacks
from concoord._host.migration import by_name
from concoord._host.migration.checks import (
    MigrationError,
    check_attributes,
    check_waits,
    migrate,
)
from concoord._host.runtime import determinism

if TYPE_CHECKING:
    from collections.abc import Callable, Container

    from concoord._host.runtime.scope import Separate
    from concoord._host.waits import Key


def open_pipe(descriptor: int) -> io.BufferedReader[io.FileIO]:
    """Open a pipe from the replica."""
    return io.BufferedReader(io.FileIO(descriptor, closefd=False), 1 << 20)


def restore_error(error: BaseException, what: str) -> BaseException:
    """Return the exception for a failure to load what other code has written, with advice."""
    if isinstance(error, MigrationError):
        return error
    message = f"the new code can't restore {what}:\n{tracebacks.user_text(error)}"
    if isinstance(error, ModuleNotFoundError):
        message += (
            "\nStored values have classes of that module. For this upgrade, keep a module "
            "of that name that imports them, and import it in the new one. Or add "
            f"--rename '{error.name}.*=new_module.*'."
        )
    elif "Can't get attribute" in str(error):
        message += (
            "\nIf you renamed that class, add `OldName = NewName` for this upgrade. Or add "
            "--rename module.OldName=NewName."
        )
    return MigrationError(message)


def migrate_all(
    scope: Separate,
    objects: list[tuple[Key, Key, Any, Any]],
    state: Callable[[], Any],
    lacked: Container[str | int] = (),
    *,
    can_wake: bool,
    hook: Callable[[Any, str], None] = migrate,
) -> None:
    """Migrate and check the objects that were just loaded and that share the current scope.

    Each element of `objects` has the object's key, its key in the waits, the instance, and a fresh
    instance of its class. `state` returns everything that will be stored. `lacked` has the timers
    that the old class could not run either, as `uncallable_timers` lists them.
    """
    waits, draws = scope.waits, determinism.draws
    for key, key_in_waits, instance, _ in objects:
        waits.key, scope.name, draws.step = key_in_waits, key[1], ("migration", key)
        hook(instance, key[1])
    # An object that is migrated alone must not get the same defaults as all others.
    own = [key for key, key_in_waits, _, _ in objects if key != key_in_waits]
    waits.key, draws.step = None, ("defaults", *own)
    by_name.set_defaults()
    determinism.end()
    by_name.check(state)
    for _, _, instance, new in objects:
        check_attributes(instance, new)
    if not waits.is_unused():
        named = {key_in_waits: (key[1], instance) for key, key_in_waits, instance, _ in objects}
        check_waits(waits, named, lacked, can_wake=can_wake)
