"""The objects of a worker with a store: loads them, keeps some in memory, and saves the changed.

Loading an object again changes it: sets get another order, and equal values may become one. So all
replicas do that at the same entries, the checkpoints, and there for each changed object. Between
them a changed object stays in memory. One that has not changed is what its record says, so each
worker may drop it at any time.

A large object is the exception. It has no sets, and stays in memory as it is. A forked process
writes it, so that calls continue. One of that size with sets must be loaded again at a checkpoint,
but at no other time: it is never evicted either.
"""

from __future__ import annotations

import collections
import gc
import itertools
import posix
import sys
from typing import TYPE_CHECKING

from concoord._host import version as _version
from concoord._host import waits as _waits
from concoord._host.object_waits import ObjectWaits
from concoord._host.runtime.determinism import Apart
from concoord._host.state.records import (
    HEADER,
    LARGE,
    LARGE_BYTES,
    OBJECT,
    STILL_LARGE_BYTES,
    Header,
    Loaded,
)
from concoord._host.state.serializer import UnsavedError, describe, fork, report

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from concoord._concoord import Records
    from concoord._host.code.classes import Classes
    from concoord._host.state.serializer import Pipe
    from concoord._host.waits import Key

OBJECT_BYTES, BYTES_FACTOR = 1500, 6
"""Estimates the memory of an object: a constant, and a multiple of the size of its record."""

CHANGED_MAX = 1000
"""So many changed objects make a checkpoint due. Calls wait while the worker encodes them."""

CHANGED_MIN = 16
"""More than these do so as well, if they take more memory than the cache."""

CHANGED_FACTOR_MAX = 10
"""The limit is `CHANGED_MAX` for each MiB of changed resident objects, up to this many MiB. They
are slow to write, so more must change first."""

RELOADED_MAX = 4
"""More changed resident objects with sets make a checkpoint due, since each prolongs it."""

REST_FACTOR = 10
"""Those that a checkpoint has saved don't count for this many times its duration. Otherwise a few
objects in constant use would cause one checkpoint after the other."""

PAGE_KEYS = 1000

PAUSE_BYTES = 2 << 20
"""Loading an object of this size takes about 0.1 s. The log names one with sets that exceeds it."""

GARBAGE_BYTES_MIN = 32 << 20
"""Garbage is collected once the records of dropped objects exceed this size and the cache."""

YOUNG_CONTAINERS_MAX = 10_000
"""Python collects garbage after 700 new containers, which takes a third of the time of a load."""


class Objects:
    """All objects of a worker, in memory or in the store."""

    def __init__(self, classes: Classes, records: Records) -> None:
        """Start with the objects in the store."""
        self._classes = classes
        self._records = records
        self.changed: dict[Key, Loaded] = {}
        self._changed_size = self._changed_resident_size = 0
        self._reloaded = 0
        """How many changed objects count towards `RELOADED_MAX`."""
        self._rests_until: dict[Key, float] = {}
        self._is_checkpoint_due = False
        self._resident: dict[Key, Loaded] = {}
        """The objects that are never evicted: those above 1 MiB."""
        self._cache: collections.OrderedDict[Key, Loaded] = collections.OrderedDict()
        self._cache_size = 0
        self._limit, self._limit_is_count = records.cache_limit
        self._fetched: dict[Key, tuple[int, bytes] | None] = {}
        self._headers: dict[str, tuple[Header, bytes | None]] = {}
        self._forked: dict[Key, Loaded] = {}
        self._dropped_size = 0
        self._warned: set[Key] = set()
        if _version.is_worker:
            gc.set_threshold(YOUNG_CONTAINERS_MAX)

    def header(self, class_name: str) -> Header:
        """Return the header of a class. The next checkpoint saves changes of it."""
        if class_name not in self._headers:
            header = Header.load(self._records.get(class_name, [HEADER])[0])
            self._headers[class_name] = header, header.dump()
        return self._headers[class_name][0]

    def fetch(self, keys: Iterable[Key]) -> None:
        """Read the records that the next steps need, with one request for each class."""
        self._fetched = {}
        missing: dict[str, list[Key]] = {}
        for key in keys:
            if key not in self.changed and key not in self._cache and key not in self._resident:
                missing.setdefault(key[0], []).append(key)
        for class_name, of_class in missing.items():
            found = self._records.get(class_name, [OBJECT + key[1].encode() for key in of_class])
            self._fetched.update(zip(of_class, found, strict=False))

    def find(self, key: Key) -> Loaded | None:
        """Return an object without changing it. A removed one may have the instance `None`."""
        loaded = self.changed.get(key) or self._resident.get(key)
        if loaded is not None:
            return loaded
        if key in self._cache:
            self._cache.move_to_end(key)
            return self._cache[key]
        if key in self._fetched:
            record = self._fetched.pop(key)
        else:
            (record,) = self._records.get(key[0], [OBJECT + key[1].encode()])
        if record is None:
            return None
        loaded = self._load(key, record)
        self._keep(key, loaded)
        return loaded

    def change(self, key: Key) -> Loaded:
        """Return an object, or its absence, and keep it in memory until the next checkpoint."""
        loaded = self.changed.get(key)
        if loaded is not None:
            return loaded
        loaded = self.changed[key] = self.find(key) or Loaded(None, ObjectWaits(), 0)
        loaded.dues = ()
        if self._cache.pop(key, None) is not None:
            self._cache_size -= self._size_in_cache(loaded)
            self._changed_size += self._size_in_cache(loaded)
        elif key in self._resident:
            self._changed_resident_size += loaded.size
            if not loaded.is_large and _real_time() >= self._rests_until.get(key, 0):
                self._reloaded += 1
                self._is_checkpoint_due |= self._reloaded > RELOADED_MAX
        count = len(self.changed)
        factor = min(self._changed_resident_size // LARGE_BYTES, CHANGED_FACTOR_MAX)
        are_many = count % CHANGED_MAX == 0 and count >= factor * CHANGED_MAX
        if are_many or (count > CHANGED_MIN and self._changed_size > self._limit):
            self._is_checkpoint_due, self._changed_size = True, 0
        return loaded

    def take_checkpoint_due(self) -> bool:
        """Return whether many objects have changed since the last call."""
        is_due, self._is_checkpoint_due = self._is_checkpoint_due, False
        return is_due

    def replace(self, key: Key, instance: object) -> None:
        """Replace the instance of a changed object. `None` removes it."""
        loaded, header = self.changed[key], self.header(key[0])
        header.count += (instance is not None) - (loaded.instance is not None)
        if loaded.instance is None:
            loaded.sessions_seen = header.ended
        loaded.is_large &= instance is not None
        loaded.instance = instance

    def overwrite(self, key: Key, new: Loaded | None) -> None:
        """Replace an object with all that its record contains. `None` removes it."""
        loaded = self.change(key)
        self.replace(key, None if new is None else new.instance)
        loaded.waits, loaded.is_large = ObjectWaits(), False
        if new is not None:
            loaded.waits, loaded.version = new.waits, new.version
            loaded.sessions_seen = new.sessions_seen

    def stored_keys(self, class_name: str, prefix: bytes, start: bytes = b"") -> Iterator[bytes]:
        """Yield keys as of the last checkpoint, in order. It reads them in growing pages."""
        count = 16
        while keys := self._records.keys(class_name, prefix, start, count):
            yield from keys
            if len(keys) < count:
                return
            start, count = keys[-1] + b"\0", min(8 * count, PAGE_KEYS)

    def names(self, class_name: str, start: bytes, count: int, prefix: str = "") -> list[str]:
        """Return the first names with a prefix in a class, whose keys are not below `start`."""
        keys = self.stored_keys(class_name, OBJECT + prefix.encode(), start)
        stored = (key[1:].decode() for key in keys)
        unchanged = (name for name in stored if (class_name, name) not in self.changed)
        changed = [
            name
            for (of, name), loaded in self.changed.items()
            if of == class_name and name.startswith(prefix) and loaded.instance is not None
            if OBJECT + name.encode() >= start
        ]
        return sorted([*itertools.islice(unchanged, count), *changed])[:count]

    def save(self, number: int, to: int, status: int) -> int:
        """Create a checkpoint, and write its records like `BlockHost.snapshot`.

        Return the id of the process that does so, or 0 if they are written. `saved` must follow.
        """
        self._fetched, failures, start = {}, [], _real_time()
        self._changed_size = self._changed_resident_size = self._reloaded = 0
        changed, self.changed = self.changed, {}
        with _waits.separate():
            for count, (key, loaded) in enumerate(changed.items(), 1):
                self.report_progress(count, is_slow=key in self._resident)
                try:
                    self._save(key, loaded)
                except UnsavedError as error:
                    self.changed[key] = loaded
                    failures.append(error)
        for class_name, (header, stored) in self._headers.items():
            if (record := header.dump()) != stored:
                self._records.set(class_name, HEADER, 0, record)
                self._headers[class_name] = header, record

        def write(pipe: Pipe) -> bool:
            if failures:
                raise failures[0]
            if not all(self._save_large(*each) for each in self._forked.items()):
                return True
            pipe.write(self._records.encode_changes())
            return False

        process = 0
        if self._forked and not failures:
            try:
                process = fork(write, to, status)
            except OSError as error:
                failures.append(UnsavedError(f"no process can write large objects: {error}"))
        if not process:
            report(write, to, status)
        self._records.hand_over(number)
        now = _real_time()
        self._rests_until = {key: end for key, end in self._rests_until.items() if end > now}
        for key in changed.keys() & self._resident.keys():
            self._rests_until[key] = now + REST_FACTOR * (now - start)
        return process

    def report_progress(self, count: int, *, is_slow: bool = False) -> None:
        """Keep the replica from ending a worker that converts many objects. Any read does so."""
        if is_slow or count % (10 * CHANGED_MAX) == 0:
            self._records.keys("", b"", b"", 1)

    def saved(self, *, is_complete: bool, are_still_large: bool) -> None:
        """End the last checkpoint. If it is incomplete, the next one takes over its changes."""
        forked, self._forked = self._forked, {}
        if is_complete:
            return
        self._records.take_back()
        for key, loaded in forked.items():
            self.changed.setdefault(key, loaded)
            loaded.is_large &= are_still_large

    def _save(self, key: Key, loaded: Loaded) -> None:
        class_name, name = key[0], key[1].encode()
        if loaded.instance is None:
            self._resident.pop(key, None)
            self._dropped(loaded.size)
            if loaded.size:
                self._records.set(class_name, OBJECT + name, 0, None)
        elif loaded.is_large:
            self._forked[key] = loaded
        else:
            pickled, copy = self._round_trip(key, loaded)
            copy.version, copy.index_keys = loaded.version, loaded.index_keys
            copy.is_large = len(pickled) > LARGE_BYTES and not copy.has_sets()
            if not copy.is_large and copy.size > PAUSE_BYTES and key not in self._warned:
                self._warned.add(key)
                _warn_of_pause(key)
            record = pickled + LARGE if copy.is_large else pickled
            self._records.set(class_name, OBJECT + name, loaded.version, record)
            self._resident.pop(key, None)
            self._keep(key, loaded := copy)
            self._dropped(copy.size)
        keys = loaded.keys(name)
        for each in keys ^ loaded.index_keys:
            self._records.set(class_name, each, 0, b"" if each in keys else None)
        loaded.index_keys = keys

    def _save_large(self, key: Key, loaded: Loaded) -> bool:
        """Return False if the object is no longer large. This runs in the forked process."""
        pickled, copy = self._round_trip(key, loaded)
        if len(pickled) <= STILL_LARGE_BYTES or copy.has_sets():
            return False
        del copy
        self._records.set(key[0], OBJECT + key[1].encode(), loaded.version, pickled + LARGE)
        return True

    def _round_trip(self, key: Key, loaded: Loaded) -> tuple[bytes, Loaded]:
        """Return the pickle of an object, and what it loads as. No record may fail to load."""
        hosted, _waits.current().name = self._classes[key[0]], key[1]
        try:
            with Apart():
                pickled = loaded.dump(hosted)
            # The copy must be what a later load gives, whatever the dump has drawn.
            with Apart():
                return pickled, Loaded.load(hosted, key[1], pickled)
        except MemoryError:
            # Other replicas may succeed, and load the object again. So this process must end.
            message = f"{_described(key)} can't be pickled in the memory that is left"
            raise MemoryError(message) from None
        except BaseException as error:
            message = f"{_described(key)} can't be pickled: {describe(error)}"
            raise UnsavedError(message) from None

    def _load(self, key: Key, record: tuple[int, bytes]) -> Loaded:
        try:
            with Apart(), _waits.separate(key[1]):
                loaded = Loaded.load(self._classes[key[0]], key[1], record[1])
        except BaseException as error:
            # Other replicas may have the object in memory, so this must not end the call.
            self._records.stop_replica(f"{_described(key)} can't be loaded: {describe(error)}")
        loaded.version, loaded.is_large = record[0], record[1].endswith(LARGE)
        loaded.index_keys = loaded.keys(key[1].encode())
        return loaded

    def _keep(self, key: Key, loaded: Loaded) -> None:
        """Keep an unchanged object. Drop those that were not used for the longest time."""
        if loaded.is_large or loaded.size > LARGE_BYTES:
            self._resident[key] = loaded
            return
        while self._cache and self._cache_size + self._size_in_cache(loaded) > self._limit:
            _, evicted = self._cache.popitem(last=False)
            self._cache_size -= self._size_in_cache(evicted)
            self._dropped(evicted.size)
        self._cache[key] = loaded
        self._cache_size += self._size_in_cache(loaded)

    def _dropped(self, size: int) -> None:
        """Count an object that has left memory. If it has cycles, only a collection frees it.

        Python schedules those by the number of containers, however large their contents are.
        """
        self._dropped_size += size
        # A collection visits all objects in memory. So wait until as many were dropped.
        if self._dropped_size > max(self._limit, GARBAGE_BYTES_MIN):
            self._dropped_size = -BYTES_FACTOR * sum(it.size for it in self._resident.values())
            with Apart(), _waits.separate():
                gc.collect()

    def _size_in_cache(self, loaded: Loaded) -> int:
        return 1 if self._limit_is_count else OBJECT_BYTES + BYTES_FACTOR * loaded.size


def _real_time() -> float:
    """Return seconds. In a worker, the modules `time` and `os` have the time of the log."""
    return posix.times().elapsed


def _warn_of_pause(key: Key) -> None:
    sys.stderr.write(
        f"WARNING: {_described(key)} has more than {PAUSE_BYTES >> 20} MiB and contains a set, so "
        "hosted calls wait whenever it is saved: use a dict in place of the set, or split it\n"
    )


def _described(key: Key) -> str:
    return f"the object {key[1]!r:.200} of {key[0]}"
