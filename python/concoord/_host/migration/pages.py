"""Moves the records of a class to new code during an upgrade, one page of records at a time.

The worker with the old code loads a page and exports it (`export_page`). The worker with the new
code loads that export and migrates it (`migrate_page`). An *item* is one entry of a `SortedDict`,
which has a record of its own.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import io
import pickle
from typing import TYPE_CHECKING, Any, NamedTuple, TypedDict

from concoord._base import rules, tracebacks
from concoord._concoord import FIRST_TIMER_NUMBER, Contents, sort_key
from concoord._host.migration import by_name, rollback
from concoord._host.migration.checks import (
    A_MIGRATION,
    MIGRATE,
    MIGRATE_ITEM,
    MigrationError,
    check_assigned,
    lacked_attributes,
    migrate,
    uncallable_timers,
)
from concoord._host.migration.edits import Earlier, Edit
from concoord._host.migration.export import Export
from concoord._host.migration.procedure import migrate_all, open_pipe, restore_error
from concoord._host.migration.rollback import Direction
from concoord._host.migration.stored_types import is_renewal_of_other_class
from concoord._host.runtime import determinism, sorted_dict, zoned_keys
from concoord._host.runtime.scope import UNCHANGEABLE, Separate
from concoord._host.state import mappings
from concoord._host.state.records import Unstored
from concoord._host.waits import OWN, ObjectWaits
from concoord._values import former_names

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._host.code.classes import Classes
    from concoord._host.migration.by_outline import OutlinedCode


class StoredRecord(TypedDict):
    """The version and the pickle of one record, as the old code stored it."""

    version: int
    value: bytes


class StoredObject(TypedDict):
    """An object as the old code stored it. `record` is `None` if the object was removed."""

    name: str
    record: StoredRecord | None


class StoredItem(TypedDict):
    """An item of a `SortedDict`, as the old code stored it.

    `record` or `attribute` is `None` if the item was deleted.
    """

    name: str
    """The name of the object that owns the `SortedDict`."""
    head: bytes
    sort_key: bytes
    attribute: bytes | None
    record: StoredRecord | None


class StoredPage(TypedDict):
    """A page of the objects and items of one class, as the old code stored them."""

    class_name: str
    header: bytes | None
    objects: list[StoredObject]
    items: list[StoredItem]
    is_last: bool
    """Whether this is the last page of the whole upgrade."""


class MigratedObject(NamedTuple):
    """A migrated object. If `unstored` is `None`, the object is to be removed instead."""

    name: str
    version: int = 0
    unstored: Unstored | None = None


class MigratedItem(NamedTuple):
    """A migrated item of a `SortedDict`. If `pair` is `None`, the item is to be deleted instead."""

    name: str
    """The name of the object that owns the `SortedDict`."""
    record_key: bytes
    version: int = 0
    pair: Any = None


class MigratedPage(NamedTuple):
    """The result of migrating a `StoredPage` to the new code."""

    class_name: str
    header: bytes | None
    objects: list[MigratedObject]
    items: list[MigratedItem]
    is_last: bool
    is_renewal: bool
    """Whether the upgrade is a renewal, which keeps the objects that violate an index."""


class Upgrade(TypedDict):
    """The id and the times of an upgrade. Migrations see the same values on all replicas."""

    id: int
    time_ms: int
    """The wall-clock time that migrations see, in milliseconds since 1970."""
    clock_ms: int
    """The log time that migrations see: the cluster's clock for timers, in milliseconds."""


class _Exported(NamedTuple):
    """An object as the old worker sends it to the new worker."""

    version: int
    pickled: bytes
    lacked: set[Any]
    """The attributes that the object lacked, and its uncallable timers, under the old code.

    The upgrade did not cause these problems, so they don't make it fail.
    """
    number: int
    """The number of the last migration that the object has run."""


def export_page(
    classes: Classes,
    page: StoredPage,
    renamed: dict[str, str],
    direction: Direction,
    outlined: OutlinedCode | None,
) -> bytes:
    """Load a page of records with the old code, and pickle it for the worker with the new code.

    In a conversion, `classes` are the new code, and `outlined` stands in for the old code. For a
    backup or an absent class, they are the old code, and `outlined` stands in for its packages.
    """
    class_name = page["class_name"]
    hosted = classes[class_name]
    export = Export({classes[old].cls: new for old, new in renamed.items()}, direction)

    earlier = outlined.earlier(hosted) if outlined else Earlier.of(hosted)

    def exported_by_outline(old: OutlinedCode, value: Any, record: StoredRecord) -> _Exported:
        # Snapshot hooks must not see an old state or placeholders, so the record stays a tuple.
        instance, _waits, _sessions_seen, *extra_records = value
        lacked = old.lacked_attributes(hosted, instance)
        number = extra_records[0].get("migration", 0) if extra_records else 0
        return _Exported(record["version"], export.dumps_record(value), lacked, number)

    def exported(name: str, record: StoredRecord) -> _Exported:
        with determinism.Apart(), Separate(name):
            if outlined:
                what = f"the {hosted.cls.__name__} object {name!r:.200}"
                value, has_placeholders = outlined.loads(record["value"], what)
                if has_placeholders or outlined.is_replaced:
                    return exported_by_outline(outlined, value, record)
            else:
                value = pickle.loads(record["value"])  # noqa: S301 - a replica wrote this pickle, not a client
            contents = hosted.format.from_value(name, value)
            pickled = export.dumps_record(hosted.format.to_value(contents))
            lacked: set[Any] = lacked_attributes(contents.instance)
            if contents.waits:
                lacked = lacked | uncallable_timers(contents.instance, contents.waits)
            number = (contents.extra_records or {}).get("migration", 0)
            return _Exported(record["version"], pickled, lacked, number)

    def exported_item(item: StoredItem) -> tuple[int, str, bytes] | None:
        if item["record"] is None or item["attribute"] is None:
            return None
        with determinism.Apart(), Separate(item["name"]):
            pickled = item["record"]["value"]
            if outlined:
                owner = f"the {hosted.cls.__name__} object {item['name']!r:.200}"
                pair, _ = outlined.loads(pickled, f"an item of {owner}")
            else:
                pair = pickle.loads(pickled)  # noqa: S301 - a replica wrote this pickle, not a client
            return item["record"]["version"], item["attribute"].decode(), export.dumps_record(pair)

    objects = [
        (it["name"], it["record"] and exported(it["name"], it["record"])) for it in page["objects"]
    ]
    items = [(it["name"], it["head"], it["sort_key"], exported_item(it)) for it in page["items"]]
    parts = renamed.get(class_name, class_name), page["header"], objects, items, page["is_last"]
    return pickle.dumps((parts, export.definitions(), direction, earlier))


def migrate_page(
    classes: Classes, pipe: int, upgrade: Upgrade, *, runs_hooks: bool, is_restoring: bool
) -> MigratedPage:
    """Read the result of `export_page` from a pipe, and migrate its objects and items."""
    with open_pipe(pipe) as file:
        page, definitions, direction, earlier = pickle.load(file)  # noqa: S301 - a worker of this replica wrote this pickle
    class_name, header, objects, items, is_last = page
    classes.check_version()
    runs_hooks = runs_hooks and not is_renewal_of_other_class(classes[class_name], direction)
    edit = Edit(
        earlier, classes[class_name], direction, is_edited=runs_hooks, is_restoring=is_restoring
    )
    edit.check_numbers()
    if edit.irreversible and objects:
        raise MigrationError(
            f"{class_name} has {edit.irreversible}, which may have changed the meaning of "
            f"values, and a rollback does not undo that. {rollback.FORCE}"
        )
    rollback.check_losses(is_last=is_last)
    migration = _Migration(classes, class_name, upgrade, direction, definitions, edit)
    if not runs_hooks:
        migration.skip_hooks()
    # Replace each exported entry of the list by its result right away, which frees its pickle.
    for at, (name, exported) in enumerate(objects):
        if exported is None:
            objects[at] = MigratedObject(name)
        else:
            objects[at] = MigratedObject(
                name, exported.version, migration.of_object(name, exported)
            )
        rollback.end_record((class_name, name), direction)
    for at, (name, head, key, exported) in enumerate(items):
        if exported is None:
            items[at] = MigratedItem(name, head + key)
        else:
            version, attribute, pickled = exported
            pair = migration.of_item(name, key, attribute, pickled)
            items[at] = MigratedItem(name, head + key, version, pair)
        rollback.end_record((class_name, head + key), direction)
    return MigratedPage(class_name, header, objects, items, is_last, direction is Direction.RENEWAL)


class _Migration:
    """Migrates the records of one page.

    A rollback runs no migration hooks, because the objects already ran them at the earlier upgrade.
    """

    def __init__(
        self,
        classes: Classes,
        class_name: str,
        upgrade: Upgrade,
        direction: Direction,
        definitions: list[tuple[str, bytes]],
        edit: Edit,
    ) -> None:
        self._edit = edit
        self._hosted = hosted = classes[class_name]
        self._upgrade = upgrade
        self._can_wake = classes.can_wake()
        self._sample = hosted.create_separate()
        self._is_forward = is_forward = direction.runs_migrations
        self._has_hook = is_forward and hasattr(hosted.cls, MIGRATE)
        self._item_hook = getattr(hosted.cls, MIGRATE_ITEM, None) if is_forward else None
        self._unpickler = _unpickler(definitions, direction)

    def skip_hooks(self) -> None:
        self._has_hook = False
        self._item_hook = None

    def of_object(self, name: str, exported: _Exported) -> Unstored:
        number = exported.number
        lacked = exported.lacked
        with sorted_dict.collecting() as created:
            loaded = self._load(name, exported.pickled, number)
            instance = loaded.instance
            waits = loaded.waits
            extra = loaded.extra_records or {"keys": {}, "mappings": {}}
            extra["migration"] = self._edit.number_after(number)
            key = self._hosted.name, name
            if waits and not self._is_forward:
                new = uncallable_timers(instance, waits) - lacked
                rollback.lose_timers(
                    it.method for it in waits.timers if {it.method, it.number} & new
                )
                lacked |= new
            scope = Separate(name, waits or ObjectWaits(), self._upgrade["clock_ms"])
            scope.sees_session_ends = True
            if rules.current.has_unique_timer_numbers:
                scope.first_timer_number = lambda: _random_timer_number(self._upgrade, key)
            scope.lengths = {each: it["length"] for each, it in extra["mappings"].items()}
            contents = Contents(instance, scope.waits, loaded.sessions_seen, extra)
            self._begin()
            state = functools.partial(self._hosted.format.to_value, contents)
            hook = functools.partial(self._run_hooks, created, number)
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
        # Pass `None` for an object without timers, waiting calls or locks. The driver can then skip
        # its calls into Python about them.
        waits = None if scope.waits.is_unused() else scope.waits
        return Unstored(Contents(instance, waits, loaded.sessions_seen, extra), created)

    def of_item(self, name: str, stored_key: bytes, attribute: str, pickled: bytes) -> Any:
        self._begin()
        determinism.draws.step = ("item", self._hosted.name, name, attribute, stored_key)
        by_name.begin(has_hook=self._item_hook is not None)
        which = f"an item in '{attribute}' of {self._described(name)}"
        with Separate(name, UNCHANGEABLE):
            try:
                with determinism.unguarded():
                    key, value = self._unpickler(io.BytesIO(pickled)).load()
            except BaseException as error:
                raise restore_error(error, which) from None
            with _naming(which):
                value = self._item_value(attribute, key, value)
                by_name.set_defaults()
                determinism.end()
                by_name.check(lambda: (key, value))
                # Compare with the UTC offset that the stored key had. Replicas may have different
                # time zone data, so they must not compute the offset again.
                if sort_key(zoned_keys.as_stored(key, stored_key)) != stored_key:
                    raise MigrationError(
                        f"the new code would sort its key {key!r:.200} elsewhere: first let a "
                        "method move the item to its new key"
                    )
        return key, value

    def _begin(self) -> None:
        determinism.begin(self._upgrade["id"], self._upgrade["time_ms"])

    def _load(self, name: str, pickled: bytes, number: int) -> Contents:
        # Seed the time and the random numbers, since the defaults of new fields may use them.
        self._begin()
        determinism.end()
        determinism.draws.step = ("loading", (self._hosted.name, name))
        by_name.begin(has_hook=self._has_hook or self._edit.is_due(number))
        try:
            with Separate(name, UNCHANGEABLE):
                return self._hosted.format.from_value(
                    name, self._unpickler(io.BytesIO(pickled)).load()
                )
        except BaseException as error:
            raise restore_error(error, self._described(name)) from None

    def _run_hooks(self, created: list[Any], number: int, instance: Any, name: str) -> None:
        """Run all migrations of an object, and add its new attributes.

        If a migration has converted a dict to a `SortedDict`, also run the item hook on its items.
        """
        if self._has_hook:
            migrate(instance, name)
        self._edit.run_migrations(instance, name, number)
        self._edit.add_attributes(instance, name)
        self._edit.check_containers(instance)
        if self._item_hook and created:
            with sorted_dict.as_if_stored(created) as numbered:
                attributes = mappings.paths(instance, set(numbered))
            for each, attribute in attributes.items():
                with _naming(f"an item in '{attribute}' of {self._described(name)}"):
                    for key, value in numbered[each].items():
                        numbered[each][key] = self._item_value(attribute, key, value)

    def _item_value(self, attribute: str, key: Any, value: Any) -> Any:
        replacement = self._item_hook and self._item_hook(attribute, key, value)
        return value if replacement is None else replacement

    def _described(self, name: str) -> str:
        return f"the {self._hosted.cls.__name__} object {name!r:.200}"


class _RenamingUnpickler(pickle.Unpickler):
    """An unpickler that resolves the former name of a renamed value class to the present class."""

    def find_class(self, module: str, name: str, /) -> Any:
        return former_names.present(module, name) or super().find_class(module, name)


def _unpickler(
    definitions: list[tuple[str, bytes]], direction: Direction
) -> type[pickle.Unpickler]:
    @functools.cache
    def find(number: int) -> Any:
        name, pickled = definitions[number]
        try:
            return _RenamingUnpickler(io.BytesIO(pickled)).load()
        except (ImportError, AttributeError):
            if direction is Direction.FORWARD:
                raise
            return rollback.missing_class(name)

    class Unpickler(pickle.Unpickler):
        persistent_load = staticmethod(find)

    return Unpickler


@contextlib.contextmanager
def _naming(item: str) -> Iterator[None]:
    try:
        yield
    except MigrationError as error:
        raise MigrationError(f"{item}: {str(error).replace(A_MIGRATION, MIGRATE_ITEM)}") from None
    except BaseException as error:
        raise MigrationError(f"{item} can't be migrated:\n{tracebacks.user_text(error)}") from error


def _random_timer_number(upgrade: Upgrade, key: tuple[str, str]) -> int:
    """Return a pseudo-random start for the numbers of the timers that a migration sets.

    A counter would not work, because replicas migrate their objects in different orders.
    """
    seed = (upgrade["id"], upgrade["time_ms"], upgrade["clock_ms"]), key
    digest = hashlib.blake2b(repr(seed).encode(), digest_size=8).digest()
    return FIRST_TIMER_NUMBER // 8 + int.from_bytes(digest, "big") % (FIRST_TIMER_NUMBER * 3 // 4)
