"""Exports a page of records in the old worker, and migrates it in the new one."""

from __future__ import annotations

import functools
import hashlib
import pickle
from typing import TYPE_CHECKING, TypeVar

from concoord._concoord import FIRST_TIMER_NUMBER
from concoord._host import rules
from concoord._host.migration.export import Export
from concoord._host.migration.procedure import migrate_all, open_pipe, restoring
from concoord._host.runtime import determinism
from concoord._host.runtime.scope import UNCHANGEABLE, Separate
from concoord._host.waits import OWN, ObjectWaits

if TYPE_CHECKING:
    from concoord._host.code.classes import Classes
    from concoord._host.state.records import Contents

T = TypeVar("T")

Page = tuple[str, bytes | None, list[tuple[str, tuple[int, T] | None]]]
"""A class, its header, and the names of objects. Those that exist have a version and a value."""

Upgrade = tuple[int, int, int]
"""The id of an upgrade, its time, and its log time."""


def export_page(classes: Classes, page: Page[bytes], renamed: dict[str, str]) -> bytes:
    """Pickle records for a worker with other code."""
    class_name, header, records = page
    form = classes[class_name].format
    new_names = {classes[old].cls: new for old, new in renamed.items()}

    def exported(name: str, version: int, pickled: bytes) -> tuple[int, bytes, set[str]]:
        with determinism.Apart(), Separate(name):
            instance, waits, _ = contents = form.unpickle(name, pickled)
            by_name = Export(form.to_value(contents), new_names).dumps()
            methods = {timer.method for timer in (waits.timers if waits else ())}
            return version, by_name, {it for it in methods if not hasattr(instance, it)}

    objects = [(name, record and exported(name, *record)) for name, record in records]
    return pickle.dumps((renamed.get(class_name, class_name), header, objects))


def migrate_page(classes: Classes, pipe: int, upgrade: Upgrade) -> Page[Contents]:
    """Read what `export_page` has returned, and adapt its objects to this code."""
    upgrade_id, time_ms, clock_ms = upgrade
    with open_pipe(pipe) as file:
        class_name, header, objects = pickle.load(file)  # noqa: S301 - from this replica
    hosted, can_wake = classes[class_name], classes.can_wake()
    sample = hosted.create_separate()

    def migrated(name: str, version: int, pickled: bytes, lacked: set[str]) -> tuple[int, Contents]:
        key, described = (class_name, name), f"the {hosted.cls.__name__} object {name!r:.200}"
        # The defaults of new fields may use the time and random numbers.
        determinism.begin(upgrade_id, time_ms)
        determinism.end()
        determinism.draws.step = ("loading", key)
        with Separate(name, UNCHANGEABLE), restoring(described):
            instance, waits, sessions_seen = hosted.format.unpickle(name, pickled)
        scope = Separate(name, waits or ObjectWaits(), clock_ms)
        scope.sees_session_ends = True
        if rules.current.has_unique_timer_numbers:
            scope.last_timer_number = _random_timer_number(upgrade, key)
        contents = instance, scope.waits, sessions_seen
        determinism.begin(upgrade_id, time_ms)
        state = functools.partial(hosted.format.to_value, contents)
        with scope:
            migrate_all(scope, [(key, OWN, instance, sample)], state, lacked, can_wake=can_wake)
        scope.waits.key = OWN
        return version, contents

    return class_name, header, [(name, it and migrated(name, *it)) for name, it in objects]


def _random_timer_number(*seed: object) -> int:
    """Replicas migrate objects in different orders, so they can't count their new timers."""
    digest = hashlib.blake2b(repr(seed).encode(), digest_size=8).digest()
    return FIRST_TIMER_NUMBER // 8 + int.from_bytes(digest, "big") % (FIRST_TIMER_NUMBER * 3 // 4)
