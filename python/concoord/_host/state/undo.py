"""The pickles of an undo, for what can't be restored in place (see `before_image.rs`).

If that is a whole object, methods further up the stack still have it as `self`, and its parts may
refer to it. So it keeps its identity: the pickle does not create it, but empties it and fills it.
"""

from __future__ import annotations

import collections
import contextlib
import copyreg
import io
import pickle
from typing import TYPE_CHECKING, Any

from concoord._base.interface import is_explicit
from concoord._host.runtime.determinism import Apart
from concoord._host.runtime.scope import Separate
from concoord._host.state import pickling
from concoord._host.state.model_state import slots_of
from concoord._host.state.serializer import RESTORE

if TYPE_CHECKING:
    from concoord._concoord import KeptParts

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


def dump_opaque(values: list[Any], kept: KeptParts) -> bytes:
    """Pickle values, and only refer to the parts that stay in place."""
    with Apart():
        return pickling.dumps(values, persistent_id=kept.persistent_id)


def load_opaque(pickled: bytes, kept: KeptParts, name: str) -> Any:
    """Unpickle the result of `dump_opaque`, and return the copies of its values."""

    class Unpickler(pickle.Unpickler):
        persistent_load = staticmethod(kept.persistent_load)

    with Apart(), Separate(name):
        return Unpickler(io.BytesIO(pickled)).load()


def dump_whole(instance: Any, value_and_others: tuple[Any, Any]) -> bytes:
    """Pickle the value of an instance, so that it loads into the instance itself."""

    def reduce(value: Any) -> Any:
        create, arguments, *rest = value.__reduce_ex__(pickling.PROTOCOL)
        if value is instance and create is copyreg.__newobj__:  # type: ignore[attr-defined]
            return _emptied, (), *rest
        return create, arguments, *rest

    reducers = {**copyreg.dispatch_table, **pickling.reducers, type(instance): reduce}
    return pickling.dumps(value_and_others, dispatch_table=reducers)


def load_whole(instance: Any, pickled: bytes) -> Any:
    """Load the result of `dump_whole` into the instance. Return the other values."""
    _restored[:] = [instance]
    value, others = pickle.loads(pickled)  # noqa: S301 - this process has just written the pickle
    if type(value) is tuple:
        _emptied()
        if not is_explicit(type(instance)):
            instance.__init__()
        getattr(instance, RESTORE)(*value)
    elif value is not instance:
        # The `__reduce__` of the class has created another one.
        copy_state(value, _emptied())
    _restored.clear()
    return others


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


def copy_state(source: Any, to: Any) -> None:
    """Give an empty instance the attributes and items of another instance of its class."""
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
