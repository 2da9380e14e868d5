"""Saves an object before an atomic method changes it, and restores it in place.

Methods further up the stack still have the object as `self`, and its parts may refer to it. So it
keeps its identity: the pickle does not create it, but empties it and fills it again.
"""

from __future__ import annotations

import collections
import contextlib
import copyreg
import pickle
from typing import TYPE_CHECKING, Any

from concoord._host import waits as _waits
from concoord._host.migration.by_name import slots_of
from concoord._host.runtime.determinism import Apart
from concoord._host.state import pickling
from concoord._host.state.serializer import RESTORE

if TYPE_CHECKING:
    from concoord._host.code.classes import HostedClass
    from concoord._host.state.records import Loaded

CONTAINERS: dict[type, str] = {
    dict: "update",
    collections.OrderedDict: "update",
    set: "update",
    list: "extend",
    collections.deque: "extend",
    bytearray: "extend",
}
"""The mutable built-in classes that a hosted class may be derived from, and what fills them."""

_restored: list[Any] = []
"""The instance whose pickle is being loaded."""


class SavedObject:
    """An object with its timers, parked calls and locks, or the absence of one."""

    __slots__ = ("_hosted", "_loaded", "_pickled", "_sessions_seen", "_waits", "instance")

    def __init__(self, hosted: HostedClass, loaded: Loaded) -> None:
        """Pickle the object."""
        self._hosted, self._loaded, self._sessions_seen = hosted, loaded, loaded.sessions_seen
        self.instance = loaded.instance
        # Pickling takes microseconds for each parked call and timer, and there may be thousands.
        waits = loaded.waits.state()
        self._waits = None
        if waits is not None and loaded.waits.is_plain():
            self._waits, waits = _copied(waits), None
        reducers = {**copyreg.dispatch_table, hosted.cls: self._reduce}
        with Apart():
            value = None if self.instance is None else hosted.serializer.to_value(self.instance)
            self._pickled = pickling.dumps((value, waits), dispatch_table=reducers)

    def _reduce(self, value: Any) -> Any:
        create, arguments, *rest = value.__reduce_ex__(pickling.PROTOCOL)
        if value is self.instance and create is copyreg.__newobj__:  # type: ignore[attr-defined]
            return _emptied, (), *rest
        return create, arguments, *rest

    def restore(self, name: str) -> None:
        """Undo the changes of the object. The caller has put `instance` back."""
        _restored[:] = [self.instance]
        with Apart(), _waits.separate(name):
            value, waits = pickle.loads(self._pickled)  # noqa: S301 - pickled here
            if type(value) is tuple:
                _emptied().__init__()
                getattr(self.instance, RESTORE)(*value)
            elif value is not self.instance:
                # The `__reduce__` of the class has created another one.
                _move_state(value, _emptied())
        _restored.clear()
        self._loaded.waits.restore(waits if self._waits is None else _copied(self._waits))
        self._loaded.sessions_seen = self._sessions_seen


def _copied(waits: tuple[Any, ...]) -> tuple[Any, ...]:
    """Copy the containers of `ObjectWaits.state`, but not their items."""
    parked, timers, owned, lost, last_number = waits
    return parked.copy(), timers.copy(), owned.copy(), lost.copy(), last_number


def _emptied() -> Any:
    (instance,) = _restored
    cls: Any = type(instance)
    getattr(instance, "__dict__", {}).clear()
    for slot in slots_of(cls).values():
        with contextlib.suppress(AttributeError):
            slot.__delete__(instance)
    if container := _container_of(cls):
        container.clear(instance)
    return instance


def _move_state(source: Any, to: Any) -> None:
    cls: Any = type(to)
    getattr(to, "__dict__", {}).update(getattr(source, "__dict__", {}))
    for slot in slots_of(cls).values():
        with contextlib.suppress(AttributeError):
            slot.__set__(to, slot.__get__(source))
    container = _container_of(cls)
    if container is collections.OrderedDict:
        # Its `update` would call methods that the class has overridden.
        for key in container.__iter__(source):
            container.__setitem__(to, key, dict.__getitem__(source, key))
    elif container:
        getattr(container, CONTAINERS[container])(to, source)


def _container_of(cls: type) -> Any:
    """Return the built-in base with contents, if any. The class may override its methods."""
    return next((base for base in cls.__mro__ if base in CONTAINERS), None)
