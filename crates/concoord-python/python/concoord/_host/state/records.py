"""The records of hosted objects.

Each class has a table in the store, with these keys:

    o name                    the object, with its parked calls, timers and owned locks
    d time name               index: the first timer of the object is due then; one for each clock
    s session sequence name   index: this call is parked there, or (0) the session owns something
    l name                    index: a session owns one of its locks
    c name                    index: it has a pending call of `call_when_lost`
    h                         the `Header` of the class

Numbers have eight bytes and are big-endian, so that keys are in their order.
"""

from __future__ import annotations

import dataclasses
import pickle
import struct
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING, Any

from concoord._host.object_waits import ObjectWaits
from concoord._host.state import model_state, pickling
from concoord._host.strikes import Strikes

if TYPE_CHECKING:
    from concoord._host.code.classes import HostedClass

OBJECT, DUE, SESSION, HEADER = b"o", b"d", b"s", b"h"
LOCKED, LOST_CALL = b"l", b"c"

DUE_KEY, SESSION_KEY = struct.Struct(">cQ"), struct.Struct(">cQQ")

LARGE_BYTES = 1 << 20
"""An object above this size that has no sets is *large*: it is not loaded again at a checkpoint."""

STILL_LARGE_BYTES = 896 << 10
"""It stays large while it has more than this. The memory quota counts records from this size on."""

RECORD_BYTES_MAX = (1 << 32) - 1

NO_KEYS: frozenset[bytes] = frozenset()


class Loaded:
    """An object in memory, or the absence of one."""

    __slots__ = (
        "dues", "entry", "index_keys", "instance", "is_large", "last_old_timer", "sessions_seen",
        "size", "version", "waits",
    )  # fmt: skip

    def __init__(self, instance: Any, waits: ObjectWaits, sessions_seen: int) -> None:
        """Describe an object that has no record."""
        self.instance = instance
        self.waits = waits
        self.sessions_seen = sessions_seen
        """See `Header.ended`: `__concoord_lost__` was called for so many sessions."""
        self.version = 0
        """The index of the last entry that changed it."""
        self.size = 0
        """The size of its record, or 0."""
        self.index_keys = NO_KEYS
        """The keys that point to its record."""
        self.is_large = False
        self.dues: tuple[int, ...] = ()
        """When its first timers were due at the end of its last step."""
        self.entry = -1
        """The last entry that has changed it, as this worker counts them."""
        self.last_old_timer = 0
        """The number of its last timer before that entry."""

    def value(self, hosted: HostedClass) -> Any:
        """Return what the record contains."""
        return hosted.serializer.to_value(self.instance), self.waits.state(), self.sessions_seen

    def dump(self, hosted: HostedClass) -> bytes:
        """Return the pickle of the object."""
        pickled = pickling.dumps(self.value(hosted))
        if len(pickled) >= RECORD_BYTES_MAX:
            message = "it has more than 4 GiB"
            raise OverflowError(message)
        return pickled

    @classmethod
    def load(cls, hosted: HostedClass, name: str, pickled: bytes) -> Loaded:
        """Return the object in a pickle. Bytes after its end are ignored."""
        instance, waits, sessions_seen = pickle.loads(pickled)  # noqa: S301 - from a replica
        loaded = cls(
            hosted.serializer.from_value(instance, name), ObjectWaits(waits), sessions_seen
        )
        loaded.size = len(pickled)
        return loaded

    def keys(self, name: bytes) -> frozenset[bytes]:
        """Return the keys that must point to it now."""
        timers = self.waits.first_timers()
        if not timers and not self.waits.has_sessions():
            return NO_KEYS
        keys = {SESSION_KEY.pack(SESSION, *call) + name for call in self.waits.sessions()}
        keys.update(DUE_KEY.pack(DUE, timer.due) + name for timer in timers)
        if self.waits.has_owned():
            keys.add(LOCKED + name)
        if self.waits.has_lost_calls():
            keys.add(LOST_CALL + name)
        return frozenset(keys)

    def has_sets(self) -> bool:
        """Return whether the object contains a set, whose order would depend on its history."""
        parts = [self.instance, self.waits.state()]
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


LARGE = b"L"
"""Follows the pickle of a large object. A pickle itself ends with a dot."""


@dataclasses.dataclass
class Header:
    """What a worker knows about all objects of a class."""

    count: int = 0
    """The number of objects."""
    ending: list[int] = dataclasses.field(default_factory=list)
    """Sessions that have ended, and still have keys in the index."""
    muted: int | None = None
    """The first of these, if its calls of `call_when_lost` crash workers and are dropped."""
    ended: int = 0
    """How many sessions have ended while the class had `__concoord_lost__`."""
    pending: list[int] = dataclasses.field(default_factory=list)
    """The last of these sessions, as far as some object has yet to be called for them."""
    sweep: tuple[int, bytes] | None = None
    """The walk over all objects: for how many pending sessions it is, and its next key."""
    last_token: int = 0
    """The last fencing token that an object of the class has issued."""
    strikes: Strikes = dataclasses.field(default_factory=Strikes)
    """The strikes of the whole worker. Only the class whose name sorts first stores them."""

    def dump(self) -> bytes | None:
        """Return the record, or `None` if a new header needs none."""
        return None if self == Header() else pickle.dumps(dataclasses.astuple(self))

    @classmethod
    def load(cls, record: tuple[int, bytes] | None) -> Header:
        """Return the header in a record."""
        if record is None:
            return cls()
        *fields, strikes = pickle.loads(record[1])  # noqa: S301 - from a replica
        return dataclasses.replace(cls(*fields), strikes=Strikes(*strikes))
