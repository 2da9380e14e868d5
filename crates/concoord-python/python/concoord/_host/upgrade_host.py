"""The part of workers in an upgrade: the old one exports objects, the new one migrates them."""

from __future__ import annotations

import functools
import pickle
from typing import TYPE_CHECKING

from concoord._host import waits as _waits
from concoord._host.host import removed_error
from concoord._host.migration.export import Export
from concoord._host.migration.procedure import migrate_all, restoring
from concoord._host.object_waits import OWN
from concoord._host.record_host import RecordHost
from concoord._host.runtime import determinism
from concoord._host.state.records import HEADER, OBJECT, SESSION, SESSION_KEY, Header, Loaded
from concoord._host.state.serializer import fork, open_pipe

if TYPE_CHECKING:
    from concoord._host.state.serializer import Pipe


class UpgradeHost(RecordHost):
    """Objects that move to other code."""

    def export_page(
        self, class_name: str, names: list[str], renamed: dict[str, str], to: int, status: int
    ) -> int:
        """Write the stored records of some objects for a worker with other code, in a process."""
        keys = [HEADER, *(OBJECT + name.encode() for name in names)]
        found: list[tuple[int, bytes] | None] = []
        while len(found) < len(keys):
            found += self._records.get_stored(class_name, keys[len(found) :])
        hosted = self._classes[class_name]
        classes = {self._classes[old].cls: new for old, new in renamed.items()}

        def exported(name: str, record: tuple[int, bytes]) -> tuple[int, bytes, set[str]]:
            with determinism.Apart(), _waits.separate(name):
                old = Loaded.load(hosted, name, record[1])
                pickled = Export(old.value(hosted), classes).dumps()
                methods = {timer.method for timer in old.waits.timers}
                return record[0], pickled, {it for it in methods if not hasattr(old.instance, it)}

        def write(pipe: Pipe) -> None:
            header, *objects = found
            page = {
                name: it and exported(name, it) for name, it in zip(names, objects, strict=True)
            }
            pipe.write(pickle.dumps((renamed.get(class_name, class_name), header, page)))

        return fork(write, to, status)

    def migrate(self, pipe: int, migration: tuple[int, int, int]) -> None:
        """Replace the objects of a page that `export_page` has written by migrated ones.

        `migration` contains the id of the upgrade, its time, and its log time.
        """
        upgrade, time_ms, clock_ms = migration
        with open_pipe(pipe) as file:
            class_name, old_header, page = pickle.load(file)  # noqa: S301 - from this replica
        hosted = self._classes[class_name]
        sample = hosted.create_separate()
        self._objects.fetch((class_name, name) for name in page)
        for name, record in page.items():
            key, new = (class_name, name), None
            if record is not None:
                # The defaults of new fields may use the time and random numbers.
                determinism.begin(upgrade, time_ms)
                determinism.end()
                self._draws.step, _waits.current().name = ("loading", key), name
                with restoring(f"the {hosted.cls.__name__} object {name!r:.200}"):
                    new = Loaded.load(hosted, name, record[1])
                new.version, new.waits.clock, new.waits.name = record[0], clock_ms, name
                _waits.set_current(new.waits)
                determinism.begin(upgrade, time_ms)
                objects = [(key, OWN, new.instance, sample)]
                state = functools.partial(new.value, hosted)
                migrate_all(objects, state, record[2], can_wake=self.passes_commands)
                _waits.set_current(self._nobody)
            self._objects.overwrite(key, new)
        header, old = self._objects.header(class_name), Header.load(old_header)
        header.ended, header.ending, header.muted = old.ended, old.ending, old.muted
        header.last_token = old.last_token
        if hosted.has_lost_hook:
            header.pending, header.sweep = old.pending, old.sweep

    def remove_class(self, class_name: str) -> None:
        """End the calls that were parked at the objects of a class that an upgrade has removed."""
        for key in self._objects.stored_keys(class_name, SESSION):
            _, session, sequence = SESSION_KEY.unpack_from(key)
            if sequence:
                name = key[SESSION_KEY.size :].decode()
                self._ended.append((session, sequence, removed_error(name), (class_name, name, "")))
