"""Exports a page of records in the old worker, and migrates it in the new one."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import io
import pickle
from typing import TYPE_CHECKING, Any

from concoord import _traceback
from concoord._concoord import FIRST_TIMER_NUMBER, sort_key
from concoord._host import rules
from concoord._host.migration import by_name, rollback
from concoord._host.migration.checks import (
    MIGRATE,
    MIGRATE_ITEM,
    MigrationError,
    check_assigned,
    lacked_attributes,
    migrate,
    misfit_timers,
)
from concoord._host.migration.export import Export
from concoord._host.migration.procedure import migrate_all, open_pipe, restore_error
from concoord._host.migration.rollback import Direction
from concoord._host.runtime import determinism, sorted_dict
from concoord._host.runtime.scope import UNCHANGEABLE, Separate
from concoord._host.state import mappings
from concoord._host.waits import OWN, ObjectWaits

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._host.code.classes import Classes
    from concoord._host.state.records import Contents, Unstored

Record = tuple[int, Any] | None
"""A version and a value, unless it was deleted."""

Page = tuple[
    str, bytes | None, list[tuple[str, Record]], list[tuple[str, bytes, bytes, Record]], bool
]
"""A class, its header, objects, items, and whether the upgrade ends with this page.

An object has its name. An item has the name of its object, its head and its sort key.
"""

Upgrade = tuple[int, int, int]
"""The id of an upgrade, its time, and its log time."""


def export_page(
    classes: Classes, page: Page, renamed: dict[str, str], direction: Direction
) -> bytes:
    """Pickle records for a worker with other code."""
    class_name, header, records, items, is_last = page
    hosted = classes[class_name]
    export = Export({classes[old].cls: new for old, new in renamed.items()}, direction)

    def exported(name: str, version: int, pickled: bytes) -> tuple[int, bytes, set[Any]]:
        with determinism.Apart(), Separate(name):
            instance, waits, *_ = contents = hosted.format.from_value(name, pickle.loads(pickled))  # noqa: S301 - from a replica
            record, lacked = (
                export.dumps_record(hosted.format.to_value(contents)),
                lacked_attributes(instance),
            )
            return version, record, lacked | misfit_timers(instance, waits) if waits else lacked

    def exported_item(name: str, version: int, stored: tuple[bytes, bytes]) -> Any:
        attribute, pickled = stored
        with determinism.Apart(), Separate(name):
            pair = pickle.loads(pickled)  # noqa: S301 - from a replica
            return version, attribute.decode(), export.dumps_record(pair)

    objects = [(name, record and exported(name, *record)) for name, record in records]
    items = [(name, head, key, it and exported_item(name, *it)) for name, head, key, it in items]
    parts = renamed.get(class_name, class_name), header, objects, items, is_last
    hook = rollback.irreversible_hook(hosted.cls, direction)
    return pickle.dumps((parts, export.definitions(), direction, hook))


def migrate_page(classes: Classes, pipe: int, upgrade: Upgrade) -> Page:
    """Read what `export_page` has returned, and adapt its objects to this code."""
    with open_pipe(pipe) as file:
        page, definitions, direction, hook = pickle.load(file)  # noqa: S301 - from this replica
    class_name, header, objects, items, is_last = page
    classes.check_version()
    if hook and objects:
        raise MigrationError(
            f"{class_name} has {hook}, which may have changed the meaning of "
            f"values, and a rollback does not undo that. {rollback.FORCE}"
        )
    rollback.check_losses(is_last=is_last)
    migration = _Migration(classes, class_name, upgrade, direction, definitions)
    for at, (name, it) in enumerate(objects):
        objects[at] = name, it and (it[0], migration.of_object(name, *it[1:]))
        rollback.end_record((class_name, name), direction)
    for at, (name, head, key, it) in enumerate(items):
        items[at] = name, head, key, it and (it[0], migration.of_item(name, key, *it[1:]))
        rollback.end_record((class_name, head + key), direction)
    return class_name, header, objects, items, is_last


class _Migration:
    """Migrates the records of one page. A rollback runs no hook: each has run before."""

    def __init__(
        self,
        classes: Classes,
        class_name: str,
        upgrade: Upgrade,
        direction: Direction,
        definitions: list[tuple[str, bytes]],
    ) -> None:
        self._hosted = hosted = classes[class_name]
        self._upgrade, self._can_wake, self._sample = (
            upgrade,
            classes.can_wake(),
            hosted.create_separate(),
        )
        self._is_forward = is_forward = direction is Direction.FORWARD
        self._has_hook = is_forward and hasattr(hosted.cls, MIGRATE)
        self._item_hook = getattr(hosted.cls, MIGRATE_ITEM, None) if is_forward else None
        self._unpickler = _unpickler(definitions, direction)

    def of_object(self, name: str, pickled: bytes, lacked: set[Any]) -> Unstored:
        with sorted_dict.collecting() as created:
            instance, waits, sessions_seen, owned = self._load(name, pickled)
            (upgrade_id, time_ms, clock_ms), key = self._upgrade, (self._hosted.name, name)
            if waits and not self._is_forward:
                new = misfit_timers(instance, waits) - lacked
                rollback.lose_timers(
                    it.method for it in waits.timers if {it.method, it.number} & new
                )
                lacked |= new
            scope = Separate(name, waits or ObjectWaits(), clock_ms)
            scope.sees_session_ends = True
            if rules.current.has_unique_timer_numbers:
                scope.first_timer_number = lambda: _random_timer_number(self._upgrade, key)
            if owned:
                scope.lengths = {number: it["length"] for number, it in owned["mappings"].items()}
            contents = instance, scope.waits, sessions_seen, owned
            determinism.begin(upgrade_id, time_ms)
            state = functools.partial(self._hosted.format.to_value, contents)
            hook = functools.partial(self._run_hooks, created)
            with scope:
                migrate_all(
                    scope,
                    [(key, OWN, instance, self._sample)],
                    state,
                    lacked,
                    can_wake=self._can_wake,
                    hook=hook,
                )
        scope.waits.key = OWN
        if self._hosted.is_explicit:
            check_assigned(instance, lacked)
        # The driver asks nothing about an object without waits.
        return (instance, None if scope.waits.is_unused() else scope.waits, *contents[2:]), created

    def of_item(self, name: str, stored_key: bytes, attribute: str, pickled: bytes) -> Any:
        determinism.begin(*self._upgrade[:2])
        determinism.draws.step = ("item", self._hosted.name, name, attribute, stored_key)
        by_name.begin(has_hook=self._item_hook is not None)
        which = f"an item in '{attribute}' of {self._described(name)}"
        with Separate(name, UNCHANGEABLE):
            try:
                with determinism.unguarded():
                    key, value = self._unpickler(io.BytesIO(pickled)).load()
            except BaseException as error:
                raise restore_error(error, which) from None
            with _blaming(which):
                value = self._item_value(attribute, key, value)
                by_name.set_defaults()
                determinism.end()
                by_name.check(lambda: (key, value))
                if sort_key(key) != stored_key:
                    raise MigrationError(
                        f"the new code would sort its key {key!r:.200} elsewhere: first let a "
                        "method move the item to its new key"
                    )
        return key, value

    def _load(self, name: str, pickled: bytes) -> Contents:
        # The defaults of new fields may use the time and random numbers.
        determinism.begin(*self._upgrade[:2])
        determinism.end()
        determinism.draws.step = ("loading", (self._hosted.name, name))
        by_name.begin(has_hook=self._has_hook)
        try:
            with Separate(name, UNCHANGEABLE):
                return self._hosted.format.from_value(
                    name, self._unpickler(io.BytesIO(pickled)).load()
                )
        except BaseException as error:
            raise restore_error(error, self._described(name)) from None

    def _run_hooks(self, created: list[Any], instance: Any, name: str) -> None:
        """Run the hook of an object, and that for the items of the dicts which it has converted."""
        if self._has_hook:
            migrate(instance, name)
        if self._item_hook and created:
            with sorted_dict.as_if_stored(created) as numbered:
                attributes = mappings.paths(instance, set(numbered))
            for number, attribute in attributes.items():
                with _blaming(f"an item in '{attribute}' of {self._described(name)}"):
                    for key, value in numbered[number].items():
                        numbered[number][key] = self._item_value(attribute, key, value)

    def _item_value(self, attribute: str, key: Any, value: Any) -> Any:
        replacement = self._item_hook and self._item_hook(attribute, key, value)
        return value if replacement is None else replacement

    def _described(self, name: str) -> str:
        return f"the {self._hosted.cls.__name__} object {name!r:.200}"


def _unpickler(
    definitions: list[tuple[str, bytes]], direction: Direction
) -> type[pickle.Unpickler]:
    @functools.cache
    def find(number: int) -> Any:
        name, pickled = definitions[number]
        try:
            return pickle.loads(pickled)  # noqa: S301 - from this replica
        except (ImportError, AttributeError):
            if direction is Direction.FORWARD:
                raise
            return rollback.missing_class(name)

    class Unpickler(pickle.Unpickler):
        persistent_load = staticmethod(find)

    return Unpickler


@contextlib.contextmanager
def _blaming(item: str) -> Iterator[None]:
    try:
        yield
    except MigrationError as error:
        raise MigrationError(f"{item}: {str(error).replace(MIGRATE, MIGRATE_ITEM)}") from None
    except BaseException as error:
        raise MigrationError(f"{item} can't be migrated:\n{_traceback.user_text(error)}") from error


def _random_timer_number(*seed: object) -> int:
    """Replicas migrate objects in different orders, so they can't count their new timers."""
    digest = hashlib.blake2b(repr(seed).encode(), digest_size=8).digest()
    return FIRST_TIMER_NUMBER // 8 + int.from_bytes(digest, "big") % (FIRST_TIMER_NUMBER * 3 // 4)
