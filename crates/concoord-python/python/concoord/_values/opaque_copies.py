"""Warns if a method changes the copy of an instance that pickles itself, such as a `DataFrame`.

Its attributes may be caches, or hidden in an extension type. But its pickle has its state, so that
is compared at the end of the call. No client can get such an instance.
"""

from __future__ import annotations

import copyreg
import hashlib
import types
from typing import Any

from concoord._host.runtime import scope
from concoord._host.runtime.determinism import unguarded
from concoord._host.state import pickling
from concoord._values import caches


class _Copy:
    """The opaque instances of one copy. They have one digest, since they may share large parts."""

    def __init__(self, instances: list[object]) -> None:
        self.instances = instances
        self.accepted = _digest(instances)
        self._sent_ids: set[int] = set()

    def note_sent(self, instance: object) -> None:
        """Accept the changes so far once all instances have gone somewhere."""
        self._sent_ids.add(id(instance))
        if len(self._sent_ids) == len(self.instances):
            self._sent_ids.clear()
            self.accepted = _digest(self.instances)

    def is_changed(self) -> bool:
        return _digest(self.instances) != self.accepted


_by_instance_id: dict[int, _Copy] = {}


def watch(instances: list[object]) -> None:
    """Note the state that the opaque instances of one copy have now."""
    if instances and scope.running is not None:
        _by_instance_id.update(dict.fromkeys(map(id, instances), _Copy(instances)))


def is_watching() -> bool:
    """Return whether any instance is watched."""
    return bool(_by_instance_id)


def note_sent(instance: object) -> None:
    """Note that the changes of an instance so far go somewhere."""
    if watched := _by_instance_id.get(id(instance)):
        watched.note_sent(instance)


def take_changed_classes() -> list[str]:
    """Return the names of the classes in the copies that the call has changed, and forget all."""
    copies = dict.fromkeys(_by_instance_id.values())
    _by_instance_id.clear()
    return sorted(
        {type(it).__name__ for each in copies if each.is_changed() for it in each.instances}
    )


def begin_call() -> None:
    """Stop watching the copies of earlier calls."""
    _by_instance_id.clear()


class _Digest:
    """A file for a pickle."""

    def __init__(self) -> None:
        self._hash = hashlib.sha256()

    def write(self, data: Any, /) -> None:
        self._hash.update(data)

    def getvalue(self) -> bytes:
        return self._hash.digest()


def _digest(value: object) -> bytes | None:
    """Return `None` if the copy can't be pickled."""
    try:
        with unguarded():
            return pickling.collect(value, _Digest, {"reducer_override": _reduce_without_caches})
    except (MemoryError, pickling.NoStackError):  # other replicas may succeed
        raise
    except Exception:
        return None


def _reduce_without_caches(value: Any) -> Any:
    cls = type(value)
    is_named = isinstance(value, type | types.FunctionType | types.MethodType)
    if is_named or cls in copyreg.dispatch_table or cls in pickling.reducers:
        return NotImplemented
    match reduced := value.__reduce_ex__(pickling.PROTOCOL):
        case function, arguments, state, *rest:
            return function, arguments, _without_caches(cls, state), *rest
        case _:
            return reduced


def _without_caches(cls: type, state: Any) -> Any:
    """Also leave out a dict that has only caches: before the first read, it may be absent."""
    if type(state) is dict:
        return {name: it for name, it in state.items() if not _is_cache(cls, name)} or None
    if type(state) is not tuple:
        return state
    parts = []
    for part in state:
        if type(part) is not dict:
            parts.append(part)
        elif kept := _without_caches(cls, part):
            parts.append(kept)
    return tuple(parts)


def _is_cache(cls: type, name: object) -> bool:
    if not isinstance(name, str):
        return False
    # A property with a setter may keep its value under its own name.
    is_computed = caches.is_computed(cls, name) and not hasattr(getattr(cls, name), "__set__")
    return is_computed or caches.is_named_as_cache(name)
