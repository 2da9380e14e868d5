"""The records of hosted objects. `src/driver/objects/keys.rs` has their keys.

A record is the pickle of a tuple: the object, the state of its waits, and how many ends of sessions
it has seen. One with entries in indexes or with mappings has a fourth part: `src/driver/owned.rs`.
Bytes after the pickle are ignored.
"""

from __future__ import annotations

import pickle
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING, Any

from concoord._host.runtime.determinism import Apart
from concoord._host.runtime.scope import Separate
from concoord._host.state import mappings, model_state, pickling, undo
from concoord._host.waits import ObjectWaits

if TYPE_CHECKING:
    from concoord._host.state.serializer import ObjectSerializer

Contents = tuple[Any, "ObjectWaits | None", int, Any]
"""The parts of a record in memory."""

Unstored = tuple[Contents, list[Any]]
"""The same, with each `SortedDict` that was created for the object and has its items in memory."""

RECORD_BYTES_MAX = (1 << 32) - 1

HEADER_FIELDS = 9


class RecordFormat:
    """Converts between the objects of one class and their records."""

    def __init__(self, serializer: ObjectSerializer) -> None:
        """Take the format of the instances."""
        self._serializer = serializer

    def to_value(self, contents: Contents) -> tuple[Any, ...]:
        """Return the tuple to pickle."""
        instance, waits, sessions_seen, owned = contents
        value = self._serializer.to_value(instance), waits and waits.state(), sessions_seen
        return value if owned is None else (*value, owned)

    def from_value(self, name: str, loaded: tuple[Any, ...]) -> Contents:
        """Return the contents for such a tuple, in the current scope."""
        instance, waits = self._serializer.from_value(loaded[0], name), loaded[1]
        return instance, waits and ObjectWaits(waits), loaded[2], loaded[3] if loaded[3:] else None

    def load(self, name: str, pickled: bytes) -> Contents:
        """Return the contents of a record, so that no step can notice it."""
        with Apart(), Separate(name):
            return self.from_value(name, pickle.loads(pickled))  # noqa: S301 - from a replica

    def dump(self, contents: Contents) -> bytes:
        """Return the record of a plain object. Raise an error if its `__class__` has changed."""
        instance, waits, _, owned = contents
        self._serializer.from_value(instance)
        is_bare = waits is None and owned is None and not self._serializer.has_hooks
        return pickling.dumps(contents[:3] if is_bare else self.to_value(contents))

    def round_trip(self, name: str, contents: Contents) -> tuple[bytes, Contents]:
        """Return the record of any object, and what that loads as."""
        with Apart(), Separate(name):
            pickled = pickling.dumps(self.to_value(contents))
        if len(pickled) >= RECORD_BYTES_MAX:
            raise OverflowError("it has more than 4 GiB")
        return pickled, self.load(name, pickled)

    def check_part(self, name: str, instance: Any, part: Any) -> None:
        """Raise an error if the record of an instance could not contain this value."""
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
        numbers = contents[3]["mappings"]
        return mappings.find(contents[0], numbers, name, lambda: self.to_value(contents))

    def has_sets(self, contents: Contents) -> bool:
        """Return whether an object contains a set, whose order would depend on its history."""
        parts = [contents[0], contents[1] and contents[1].state()]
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

    def pickle_for_undo(self, instance: Any, others: Any) -> bytes:
        """Pickle an instance or `None`, together with other values that may share its parts."""
        with Apart():
            value = None if instance is None else self._serializer.to_value(instance)
            return undo.dump_whole(instance, (value, others))

    def undo(self, name: str, instance: Any, pickled: bytes) -> Any:
        """Load such a pickle into the same instance. Return the copy of the other values."""
        with Apart(), Separate(name):
            return undo.load_whole(instance, pickled)


def dump_header(fields: tuple[Any, ...]) -> bytes:
    """Return the record of a header. Release 2.1 lacks the last field, which is then `None`."""
    return pickle.dumps(fields if fields[-1] else fields[:-1])


def load_header(pickled: bytes) -> tuple[Any, ...]:
    """Return the fields of a header."""
    return (*pickle.loads(pickled), None)[:HEADER_FIELDS]  # noqa: S301 - from a replica
