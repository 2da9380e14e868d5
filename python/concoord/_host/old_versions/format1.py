"""Loads the hosted objects of a backup of format 1. The server's `format1.rs` has the rest."""

from __future__ import annotations

import contextlib
import io
import pickle
import sys
from typing import TYPE_CHECKING, Any

from concoord._concoord import convert_old_object, decode, encode
from concoord._host.code.load import load_class
from concoord._host.old_versions.shared_waits import Waits
from concoord._host.state.serializer import RESTORE

if TYPE_CHECKING:
    from concoord._host.waits import Key

MOVED = {
    f"concoord.object.{name.lower()}.{name}"
    for name in ("Bank", "BinaryTree", "JobManager", "MeshMembership", "NameserverCoord", "Stack")
}
"""The classes that were built-in then."""


def load(unnamed: bytes, moved: bytes, pickled: bytes) -> tuple[list[tuple[Key, Any]], Waits]:
    """Return the objects and their `Waits`, as `Version1Host.migrate` expects them.

    `unnamed` is the class that keys leave out, if calls could reach its objects. `moved` lists the
    objects of `MOVED`, and `pickled` has the others.
    """

    def new_key(key: Key) -> Key | None:
        class_name = key[0] or unnamed.decode()
        return (class_name, key[1]) if class_name else None

    with contextlib.ExitStack() as patches:
        values, waits = _Unpickler(pickled, patches).load() if pickled else ([], Waits())
    waits.change_keys(new_key)
    objects = []
    for old_key, value in values:
        if key := new_key(old_key):
            has_hooks = hasattr(load_class(key[0], is_local=False), RESTORE)
            objects.append((key, (value,) if has_hooks else value))
    for class_name, name, attributes in decode(moved):
        instance = load_class(class_name, is_local=False)()
        _set_attributes(instance, attributes)
        objects.append(((class_name, name), instance))
    return objects, waits


def _set_attributes(instance: Any, encoded: bytes) -> None:
    attributes = decode(encoded)
    if "groups" in attributes:
        group_class = sys.modules[type(instance).__module__].Group
        for name, fields in attributes["groups"].items():
            group = attributes["groups"][name] = group_class(0)
            vars(group).update(fields)
    vars(instance).update(attributes)


class _Unpickler(pickle.Unpickler):
    """Converts the local objects of built-in classes, which a hosted object may contain."""

    def __init__(self, pickled: bytes, patches: contextlib.ExitStack) -> None:
        super().__init__(io.BytesIO(pickled))
        self._patches = patches
        self._patched: set[type] = set()

    def find_class(self, module: str, name: str, /) -> Any:
        found = super().find_class(module, name)
        for cls in found.__mro__ if isinstance(found, type) else ():
            dotted = f"{cls.__module__}.{cls.__name__}"
            is_built_in = (
                dotted.startswith("concoord.object.") and vars(cls).get("_class") == dotted
            )
            if (is_built_in or dotted in MOVED) and cls not in self._patched:
                self._patch(cls, dotted)
        return found

    def _patch(self, cls: Any, dotted: str) -> None:
        """Pickle has no other hook for the state of an object."""
        # The base class of all built-in classes has the method. Others may be patched.
        methods = (vars(base).get("__setstate__") for base in reversed(cls.__mro__))
        set_built_in_state: Any = next(filter(None, methods), None)

        def set_state(instance: Any, state: bytes) -> None:
            steps, timers, old = decode(state)
            new = convert_old_object(dotted, old)
            if dotted in MOVED:
                _set_attributes(instance, new)
            else:
                set_built_in_state(instance, encode([steps, timers, new]))

        cls.__setstate__ = set_state
        self._patches.callback(delattr, cls, "__setstate__")
        self._patched.add(cls)
