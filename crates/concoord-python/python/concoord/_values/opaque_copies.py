"""Warns if a method changes the copy of an instance that pickles itself, such as a `DataFrame`.

Its attributes may be caches, or hidden in an extension type. But its pickle has its state, so that
is compared at the end of the call. No client can get such an instance.
"""

from __future__ import annotations

import copyreg
import hashlib
import pickle
import types
from typing import Any

from concoord._host.runtime import scope
from concoord._values import caches

_NAMED_CLASSES_MAX = 3
_PROTOCOL = 5


class _Copy:
    """The opaque instances of one copy. They have one digest, since they may share large parts."""

    def __init__(self, instances: list[object]) -> None:
        self.instances = instances
        self.first_digest = _digest(instances)
        self.is_sent = False

    def is_changed(self) -> bool:
        if self.is_sent or self.first_digest is None:
            return False
        return _digest(self.instances) not in (None, self.first_digest)


_by_instance_id: dict[int, _Copy] = {}


def watch(instances: list[object]) -> None:
    """Note the state that the opaque instances of one copy have now."""
    if instances and scope.running is not None:
        _by_instance_id.update(dict.fromkeys(map(id, instances), _Copy(instances)))


def is_watching() -> bool:
    """Return whether any instance is watched."""
    return bool(_by_instance_id)


def note_sent(instance: object) -> None:
    """Accept the changes of the copy that has this instance, since they go somewhere."""
    if watched := _by_instance_id.get(id(instance)):
        watched.is_sent = True


def changed_classes() -> list[str]:
    """Return the names of some classes in the copies that the running call has changed."""
    changed = filter(_Copy.is_changed, dict.fromkeys(_by_instance_id.values()))
    names = {type(it).__name__ for each in changed for it in each.instances}
    return sorted(names)[:_NAMED_CLASSES_MAX]


def begin_call() -> None:
    """Stop watching the copies of earlier calls."""
    _by_instance_id.clear()


class _WithoutCaches(pickle.Pickler):
    def reducer_override(self, value: Any) -> Any:
        cls = type(value)
        is_named = isinstance(value, type | types.FunctionType)
        if is_named or not cls.__dictoffset__ or cls in copyreg.dispatch_table:
            return NotImplemented
        reduced = value.__reduce_ex__(_PROTOCOL)
        match reduced:
            case function, arguments, dict() as state, *rest:
                kept = {name: it for name, it in state.items() if not _is_cache(cls, name)}
                return function, arguments, kept or None, *rest
            case _:
                return reduced


def _is_cache(cls: type, name: object) -> bool:
    if not isinstance(name, str):
        return False
    # A property with a setter may keep its value under its own name.
    is_computed = caches.is_computed(cls, name) and not hasattr(getattr(cls, name), "__set__")
    return is_computed or caches.is_named_as_cache(name)


def _digest(value: object) -> bytes | None:
    digest = hashlib.sha256()
    try:
        _WithoutCaches(types.SimpleNamespace(write=digest.update), _PROTOCOL).dump(value)
    except MemoryError:
        raise
    except Exception:  # for example, it is too deep
        return None
    return digest.digest()
