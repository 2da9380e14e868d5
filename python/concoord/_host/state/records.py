"""Converts hosted objects to the records of the store, and back.

A record is the pickle of a tuple with three parts: the object, its *waits* (its waiting calls,
timers and held locks), and the number of ended sessions that it has processed. An object with index
entries, a `SortedDict` or a numbered migration has a fourth part, which the driver's
`formats/extra_records.rs` describes. Bytes after the pickle are ignored.

The driver's `objects/keys.rs` defines the keys of the records. If an object contains only plain
data, the driver's `objects/object_records.rs` loads and writes its record without this module.
"""

from __future__ import annotations

import pickle
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING, Any, BinaryIO, NamedTuple

from concoord._base import rules
from concoord._concoord import Contents, PickleSpool
from concoord._host.runtime.determinism import Apart
from concoord._host.runtime.scope import Separate
from concoord._host.state import mappings, model_state, pickling, undo
from concoord._host.state.serializer import SNAPSHOT, can_pickle, unpicklable_attribute
from concoord._host.waits import ObjectWaits

if TYPE_CHECKING:
    from concoord._host.state.serializer import ObjectSerializer

PIECE_BYTES = 1 << 20

TIMER_ARGUMENTS = "the arguments of a timer"
"""Names the part that can't be pickled, if that part is outside of the instance."""


class Unstored(NamedTuple):
    """An object in memory that has never been saved, and so has no record yet."""

    contents: Contents
    mappings: list[Any]
    """Each `SortedDict` that was created for the object. Their items are still in memory."""


class Adopted(NamedTuple):
    """An object that existed before the driver started, and that the driver now takes over."""

    class_name: str
    name: str
    unstored: Unstored


class Undone(NamedTuple):
    """The parked calls, timers, locks and arguments that an undo has loaded with the instance."""

    waits: Any
    arguments: Any


class _SpoolFile:
    """A file for `pickle` that writes to a `PickleSpool`, the driver's buffer for large records.

    It copies a large buffer in pieces, so that no second copy of the whole buffer is in memory.
    """

    def __init__(self) -> None:
        self._spool = PickleSpool()

    def write(self, data: Any, /) -> None:
        if type(data) is bytes and len(data) <= PIECE_BYTES:
            self._spool.append(data)
            return
        with pickle.PickleBuffer(data).raw() as view:
            for start in range(0, len(view), PIECE_BYTES):
                self._spool.append(view[start : start + PIECE_BYTES].tobytes())

    def getvalue(self) -> PickleSpool:
        return self._spool


class RecordFormat:
    """Converts between the objects of one class and their records."""

    def __init__(self, serializer: ObjectSerializer) -> None:
        """Take the serializer, which applies the class's own snapshot hooks if it has any."""
        self._serializer = serializer

    def to_value(self, contents: Contents) -> tuple[Any, ...]:
        """Return the tuple whose pickle is the record of an object."""
        instance = self._serializer.to_value(contents.instance)
        waits = contents.waits
        value = instance, waits and waits.state(), contents.sessions_seen
        return value if contents.extra_records is None else (*value, contents.extra_records)

    def roots(self, name: str, contents: Contents) -> tuple[Any, ...]:
        """Return the tuple of `to_value`, and hide the running call from a snapshot hook."""
        if not self._serializer.has_hooks:
            return self.to_value(contents)
        with Apart(), Separate(name):
            return self.to_value(contents)

    def from_value(self, name: str, loaded: tuple[Any, ...]) -> Contents:
        """Rebuild an object from the tuple of `to_value`. This may run its restore hook."""
        instance = self._serializer.from_value(loaded[0], name)
        waits = loaded[1]
        return Contents(instance, waits and ObjectWaits(waits), *loaded[2:])

    def load(self, name: str, pickled: bytes | BinaryIO) -> Contents:
        """Load an object from its record.

        Replicas load an object at different moments, so any user code that runs here can't see or
        affect the running call.
        """
        with Apart(), Separate(name):
            if isinstance(pickled, bytes):
                return self.from_value(name, pickle.loads(pickled))  # noqa: S301 - a replica wrote this pickle, not a client
            return self.from_value(name, pickle.load(pickled))  # noqa: S301 - a replica wrote this pickle, not a client

    def dump(self, contents: Contents) -> bytes:
        """Return the record of an object that contains only data, and no pickling hooks.

        Raise `TypeError` if the object's `__class__` is no longer its hosted class.
        """
        self._serializer.from_value(contents.instance)
        return pickling.dumps(self.to_value(contents))

    def dump_any(self, name: str, contents: Contents) -> PickleSpool:
        """Return the record of any object. This may run the user's pickling hooks."""
        with Apart(), Separate(name):
            return pickling.collect(self.to_value(contents), _SpoolFile, {})

    def is_stored_as_it_is(self, contents: Contents) -> bool:
        """Return whether the instance itself is pickled into its record.

        That is so if it has exactly the hosted class, and that class has no snapshot hooks.
        """
        serializer = self._serializer
        return not serializer.has_hooks and serializer.is_instance(contents.instance)

    def unpicklable_attribute(self, name: str, contents: Contents) -> str | None:
        """After saving an object has failed, name the part that can't be pickled, if possible."""
        # This search runs the user's pickling hooks again. Workers of release 2.2 don't do that, so
        # skip it in the cluster versions that they support.
        if not rules.current.stores_functions:
            return None
        with Apart(), Separate(name):
            value = self._serializer.to_value(contents.instance)
            if can_pickle(value):
                is_in_waits = contents.waits and not can_pickle(contents.waits.state())
                return TIMER_ARGUMENTS if is_in_waits else None
            if not self._serializer.has_hooks:
                return unpicklable_attribute(value) or _failing_hook(value)
            return f"the result of {SNAPSHOT}"

    def check_arguments(self, name: str, instance: Any, args: Any, kwargs: Any) -> None:
        """Raise an error if the arguments of a timer can't be saved in the object's record."""
        part = args, kwargs
        with Apart(), Separate(name):
            try:
                pickle.loads(pickling.dumps(part))  # noqa: S301 - this process has just written the pickle
            except (MemoryError, pickling.NoStackError):
                raise
            except Exception:
                # Try again with the whole object. If a reference cycle passes through a dict key,
                # the pickle may load only when it begins at the object.
                whole = self._serializer.to_value(instance), part
                pickle.loads(pickling.dumps(whole))  # noqa: S301 - this process has just written the pickle

    def find_mappings(self, name: str, contents: Contents) -> dict[int, str]:
        """Return the attribute path of each `SortedDict` that an object still has, by number."""
        numbers = contents.extra_records["mappings"]
        return mappings.find(contents.instance, numbers, name, lambda: self.to_value(contents))

    def has_sets(self, contents: Contents) -> bool:
        """Return whether an object contains a set.

        The iteration order of a set depends on how it was built, so it may change at a reload.
        """
        parts = [contents.instance, contents.waits and contents.waits.state()]
        seen: set[int] = set()
        while parts:
            kinds = set(map(type, parts))
            if any(issubclass(kind, (set, frozenset)) for kind in kinds):
                return True
            shared = {kind for kind in kinds if issubclass(kind, (type, FunctionType, ModuleType))}
            leaves = shared | {str, bytes, int, float, bool, type(None)}
            new = {id(it): it for it in parts if type(it) not in leaves and id(it) not in seen}
            seen.update(new)
            parts = model_state.referents(new.values(), kinds)
        return False

    def pickle_for_undo(self, instance: Any, waits: Any, arguments: Any) -> bytes:
        """Pickle an instance for a later undo, together with its waits and the arguments.

        One pickle holds all three, because they may share parts. The instance may be `None`.
        The waits are the object's parked calls, timers and held locks.
        """
        with Apart():
            value = None if instance is None else self._serializer.to_value(instance)
            return undo.dump_whole(instance, (value, (waits, arguments)))

    def undo(self, name: str, instance: Any, pickled: bytes) -> Undone:
        """Restore an instance in place from `pickle_for_undo`. Return the other two values."""
        with Apart(), Separate(name):
            return Undone(*undo.load_whole(instance, pickled))


def _failing_hook(instance: Any) -> str | None:
    """Blame a hook for loading, if an instance can be pickled but saving it has still failed."""
    try:
        pickling.dumps(instance)
    except Exception:
        return None
    return "its __setstate__ or another hook for loading, which each save tries"
