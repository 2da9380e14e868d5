"""The records of hosted objects. The driver's `objects/keys.rs` has their keys.

A record is the pickle of a tuple: the object, the state of its waits, and how many ends of sessions
it has seen. One with entries in indexes, mappings or a numbered migration has a fourth part, which
the driver's `formats/extra_records.rs` describes. Bytes after the pickle are ignored.

The driver's `objects/object_records.rs` loads and writes the records of plain objects itself.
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


class Unstored(NamedTuple):
    """An object that has no record yet."""

    contents: Contents
    mappings: list[Any]
    """Each `SortedDict` that was created for the object, and has its items in memory."""


class Adopted(NamedTuple):
    """An object that a new driver takes over."""

    class_name: str
    name: str
    unstored: Unstored


class Undone(NamedTuple):
    """The copies that an undo has loaded together with the instance."""

    waits: Any
    arguments: Any


class _SpoolFile:
    """Passes a pickle on to a spool. It copies a large buffer only piece by piece."""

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
        """Take the format of the instances."""
        self._serializer = serializer

    def to_value(self, contents: Contents) -> tuple[Any, ...]:
        """Return the tuple to pickle."""
        instance = self._serializer.to_value(contents.instance)
        waits = contents.waits
        value = instance, waits and waits.state(), contents.sessions_seen
        return value if contents.extra_records is None else (*value, contents.extra_records)

    def from_value(self, name: str, loaded: tuple[Any, ...]) -> Contents:
        """Return the contents for such a tuple, in the current scope."""
        instance = self._serializer.from_value(loaded[0], name)
        waits = loaded[1]
        return Contents(instance, waits and ObjectWaits(waits), *loaded[2:])

    def load(self, name: str, pickled: bytes | BinaryIO) -> Contents:
        """Return the contents of a record, so that no step can notice it."""
        with Apart(), Separate(name):
            if isinstance(pickled, bytes):
                return self.from_value(name, pickle.loads(pickled))  # noqa: S301 - from a replica
            return self.from_value(name, pickle.load(pickled))  # noqa: S301 - from a replica

    def dump(self, contents: Contents) -> bytes:
        """Return the record of a data-only object. Raise an error if its class has changed."""
        self._serializer.from_value(contents.instance)
        return pickling.dumps(self.to_value(contents))

    def dump_any(self, name: str, contents: Contents) -> PickleSpool:
        """Return the pickle of any object."""
        with Apart(), Separate(name):
            return pickling.collect(self.to_value(contents), _SpoolFile, {})

    def is_stored_as_it_is(self, contents: Contents) -> bool:
        """Return whether an instance has its hosted class, and that has no hooks for its record."""
        serializer = self._serializer
        return not serializer.has_hooks and serializer.is_instance(contents.instance)

    def unpicklable_attribute(self, name: str, contents: Contents) -> str | None:
        """Return the part of an object because of which saving has failed, if it is known."""
        # The search runs hooks for pickling, which workers of release 2.2 don't run again.
        if not rules.current.stores_functions:
            return None
        with Apart(), Separate(name):
            value = self._serializer.to_value(contents.instance)
            if can_pickle(value):
                is_in_waits = contents.waits and not can_pickle(contents.waits.state())
                return "the arguments of a timer" if is_in_waits else None
            if not self._serializer.has_hooks:
                return unpicklable_attribute(value) or _failing_hook(value)
            return f"the result of {SNAPSHOT}"

    def check_arguments(self, name: str, instance: Any, args: Any, kwargs: Any) -> None:
        """Raise an error if the record of an instance could not contain these of a timer."""
        part = args, kwargs
        with Apart(), Separate(name):
            try:
                pickle.loads(pickling.dumps(part))  # noqa: S301 - pickled here
            except (MemoryError, pickling.NoStackError):
                raise
            except Exception:
                # A cycle through the key of a dict may load only if the pickle begins elsewhere.
                whole = self._serializer.to_value(instance), part
                pickle.loads(pickling.dumps(whole))  # noqa: S301 - pickled here

    def find_mappings(self, name: str, contents: Contents) -> dict[int, str]:
        """Return the number and the attribute of each `SortedDict` that an object still has."""
        numbers = contents.extra_records["mappings"]
        return mappings.find(contents.instance, numbers, name, lambda: self.to_value(contents))

    def has_sets(self, contents: Contents) -> bool:
        """Return whether an object contains a set, whose order would depend on its history."""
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
        """Pickle an instance or `None`, together with the values that may share its parts."""
        with Apart():
            value = None if instance is None else self._serializer.to_value(instance)
            return undo.dump_whole(instance, (value, (waits, arguments)))

    def undo(self, name: str, instance: Any, pickled: bytes) -> Undone:
        """Load such a pickle into the same instance. Return the copies of the other values."""
        with Apart(), Separate(name):
            return Undone(*undo.load_whole(instance, pickled))


def _failing_hook(instance: Any) -> str | None:
    """Return the hook to blame for an instance whose attributes can all be saved."""
    try:
        pickling.dumps(instance)
    except Exception:
        return None
    return "its __setstate__ or another hook for loading, which each save tries"
