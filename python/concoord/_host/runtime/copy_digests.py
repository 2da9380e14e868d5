"""Digests the pickles of copies without their caches, for `_values/opaque_copies.py`."""

from __future__ import annotations

import copyreg
import hashlib
import types
from typing import Any

from concoord._host.runtime import scope
from concoord._host.runtime.determinism import unguarded
from concoord._host.state import pickling
from concoord._values import caches, opaque_copies


def install() -> None:
    """Watch the opaque copies that methods get in this process."""
    opaque_copies.hooks = opaque_copies.Hooks(lambda: scope.running is not None, _digest)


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
