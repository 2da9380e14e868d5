"""Exports a page of records in the old worker, and migrates it in the new one."""

from __future__ import annotations

import functools
import hashlib
import pickle
from typing import TYPE_CHECKING, Any

from concoord._concoord import FIRST_TIMER_NUMBER
from concoord._host import rules
from concoord._host.migration.checks import check_assigned, lacked_attributes
from concoord._host.migration.export import Export
from concoord._host.migration.procedure import migrate_all, migrate_item, open_pipe, restoring
from concoord._host.runtime import determinism, sorted_dict
from concoord._host.runtime.scope import UNCHANGEABLE, Separate
from concoord._host.waits import OWN, ObjectWaits

if TYPE_CHECKING:
    from concoord._host.code.classes import Classes
    from concoord._host.state.records import Unstored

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


def export_page(classes: Classes, page: Page, renamed: dict[str, str]) -> bytes:
    """Pickle records for a worker with other code."""
    class_name, header, records, items, is_last = page
    form = classes[class_name].format
    new_names = {classes[old].cls: new for old, new in renamed.items()}

    def exported(name: str, version: int, pickled: bytes) -> tuple[int, bytes, set[str]]:
        with determinism.Apart(), Separate(name):
            instance, waits, *_ = contents = form.unpickle(name, pickled)
            by_name = Export(form.to_value(contents), new_names).dumps()
            methods = {timer.method for timer in (waits.timers if waits else ())}
            lacked = {it for it in methods if not hasattr(instance, it)}
            return version, by_name, lacked | lacked_attributes(instance)

    def exported_item(name: str, version: int, stored: tuple[bytes, bytes]) -> Any:
        attribute, pickled = stored
        with determinism.Apart(), Separate(name):
            pair = pickle.loads(pickled)  # noqa: S301 - from a replica
            return version, attribute.decode(), Export(pair, new_names).dumps()

    objects = [(name, record and exported(name, *record)) for name, record in records]
    items = [(name, head, key, it and exported_item(name, *it)) for name, head, key, it in items]
    return pickle.dumps((renamed.get(class_name, class_name), header, objects, items, is_last))


def migrate_page(classes: Classes, pipe: int, upgrade: Upgrade) -> Page:
    """Read what `export_page` has returned, and adapt its objects to this code."""
    upgrade_id, time_ms, clock_ms = upgrade
    with open_pipe(pipe) as file:
        class_name, header, objects, items, is_last = pickle.load(file)  # noqa: S301 - from this replica
    classes.check_version()
    hosted, can_wake = classes[class_name], classes.can_wake()
    sample = hosted.create_separate()

    def migrated(name: str, version: int, pickled: bytes, lacked: set[str]) -> tuple[int, Unstored]:
        key, described = (class_name, name), f"the {hosted.cls.__name__} object {name!r:.200}"
        # The defaults of new fields may use the time and random numbers.
        determinism.begin(upgrade_id, time_ms)
        determinism.end()
        determinism.draws.step = ("loading", key)
        with Separate(name, UNCHANGEABLE), restoring(described), sorted_dict.collecting() as loaded:
            instance, waits, sessions_seen, owned = hosted.format.unpickle(name, pickled)
        scope = Separate(name, waits or ObjectWaits(), clock_ms)
        scope.sees_session_ends = True
        if rules.current.has_unique_timer_numbers:
            scope.last_timer_number = _random_timer_number(upgrade, key)
        if owned:
            scope.lengths = {number: it["length"] for number, it in owned["mappings"].items()}
        contents = instance, scope.waits, sessions_seen, owned
        determinism.begin(upgrade_id, time_ms)
        state = functools.partial(hosted.format.to_value, contents)
        with scope, sorted_dict.collecting() as created:
            migrate_all(scope, [(key, OWN, instance, sample)], state, lacked, can_wake=can_wake)
        scope.waits.key = OWN
        if hosted.is_explicit:
            check_assigned(instance, lacked)
        return version, (contents, loaded + created)

    def migrated_item(
        name: str, key: bytes, version: int, attribute: str, pickled: bytes
    ) -> Record:
        determinism.begin(upgrade_id, time_ms)
        determinism.draws.step = ("item", class_name, name, attribute, key)
        with Separate(name, UNCHANGEABLE):
            return version, migrate_item(hosted.cls, name, attribute, key, pickled)

    objects = [(name, it and migrated(name, *it)) for name, it in objects]
    items = [
        (name, head, key, it and migrated_item(name, key, *it)) for name, head, key, it in items
    ]
    return class_name, header, objects, items, is_last


def _random_timer_number(*seed: object) -> int:
    """Replicas migrate objects in different orders, so they can't count their new timers."""
    digest = hashlib.blake2b(repr(seed).encode(), digest_size=8).digest()
    return FIRST_TIMER_NUMBER // 8 + int.from_bytes(digest, "big") % (FIRST_TIMER_NUMBER * 3 // 4)
