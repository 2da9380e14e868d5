"""Warns of a change within the copy of an attribute, if the copy can't refuse it.

An instance can't, as containers do: a subclass would not equal the original. Nor can a list that C
code changes. So they are compared later: in a worker at the end of the call, and elsewhere when
they are freed.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import sys
import types
import weakref
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord import _program_warnings

if TYPE_CHECKING:
    from collections.abc import Callable

ADVICE = "so the change is lost: call a method of the object that makes it"

LIST_WARNING = f"a list was changed only in the copy of an attribute, {ADVICE}, or change a .copy()"


class _Watched(NamedTuple):
    cls: type
    read: Callable[[], dict[str, Any]]
    """Returns the attributes that the instance has now."""
    first: dict[str, Any]

    def warnings(self) -> list[str]:
        now = self.read()
        return [
            f"{self.cls.__name__}.{name} was changed only in the copy of an attribute, {ADVICE}, "
            "or change a copy.copy() of it"
            for name in self.first | {it: None for it in now if self._is_new(it)}
            if now.get(name) is not self.first.get(name)
        ]

    def _is_new(self, name: str) -> bool:
        # A `cached_property` adds its name when it is read.
        return not name.startswith("_") and not hasattr(getattr(self.cls, name, None), "__get__")


_by_id: dict[int, _Watched] = {}

_of_this_call: list[object] | None = None
"""The watched instances, so that their ids stay theirs. `None` outside of a worker."""


class _Held:
    """Keeps the instances whose attributes would go with them, until nobody else has them."""

    def __init__(self) -> None:
        self._instances: dict[int, object] = {}
        self._patience = 0

    def add(self, instance: object) -> None:
        self._instances[id(instance)] = instance
        self._patience -= 1

    def read(self, instance_id: int) -> dict[str, Any]:
        return _attributes(self._instances[instance_id])

    def release_unused(self) -> None:
        """Compare them, after as many reads and new instances as there were the last time."""
        self._patience -= 1
        if self._patience > 0 or not self._instances:
            return
        unshared = sys.getrefcount({0: object()}[0]) + 1
        # An instance comes before its parts.
        for instance_id in list(self._instances):
            if sys.getrefcount(self._instances.get(instance_id)) == unshared:
                _warn_program(instance_id)
                self._instances.pop(instance_id, None)
        self._patience = len(self._instances)

    def compare_all(self) -> None:
        for instance_id in list(self._instances):
            _warn_program(instance_id)


_held = _Held()
atexit.register(_held.compare_all)
release_unused = _held.release_unused


def begin_call() -> None:
    """Stop watching the copies of earlier calls."""
    global _of_this_call
    _of_this_call = []
    _by_id.clear()


def watch(instance: object) -> None:
    """Note the public attributes that an instance has now, and those behind its properties."""
    cls = type(instance)
    first = {name: it for name, it in _attributes(instance).items() if _is_public(cls, name)}
    if not first:
        return
    instance_id = id(instance)
    if _of_this_call is not None:
        _of_this_call.append(instance)
        _by_id[instance_id] = _Watched(cls, lambda: _attributes(instance), first)
    elif _has_lasting_dict(instance, first):
        _by_id[instance_id] = _Watched(cls, vars(instance).copy, first)
        weakref.finalize(instance, _warn_program, instance_id)
    else:
        _by_id[instance_id] = _Watched(cls, lambda: _held.read(instance_id), first)
        _held.add(instance)


def is_watching() -> bool:
    """Return whether any instance is watched."""
    return bool(_by_id)


def note_sent(instance: object) -> None:
    """Accept the changes of an instance so far, since they go somewhere."""
    if watched := _by_id.get(id(instance)):
        now = watched.read()
        watched.first.update(
            {name: it for name, it in now.items() if _is_public(watched.cls, name)}
        )


def warnings_of_call() -> list[str]:
    """Return a warning for each change that the running call of a worker has made."""
    if not _of_this_call:
        return []
    return [text for watched in _by_id.values() for text in watched.warnings()]


@functools.lru_cache(maxsize=1024)
def slots_of(cls: type) -> list[Any]:
    """Return the descriptors of the slots of a class and its bases."""
    members = (it for base in cls.__mro__ for it in vars(base).values())
    return [it for it in members if type(it) is types.MemberDescriptorType]


def _attributes(instance: Any) -> dict[str, Any]:
    cls: Any = type(instance)
    found = dict(object.__getattribute__(instance, "__dict__")) if cls.__dictoffset__ else {}
    # The members of classes in C may be new objects each time.
    for slot in (it for it in slots_of(cls) if hasattr(it.__objclass__, "__slots__")):
        with contextlib.suppress(AttributeError):  # it is empty
            found[slot.__name__] = slot.__get__(instance)
    return found


def _is_public(cls: type, name: str) -> bool:
    """Other private attributes may be caches, which a read changes."""
    if not name.startswith("_"):
        return True
    member = getattr(cls, name.rpartition("__")[2].lstrip("_"), None)
    return isinstance(member, property) and member.fset is not None


def _has_lasting_dict(instance: Any, first: dict[str, Any]) -> bool:
    """Return whether a `__dict__` that outlives the instance has all those attributes."""
    cls = type(instance)
    # Such a model of pydantic gets a new one with each assignment.
    is_model = hasattr(cls, "__pydantic_validator__")
    is_replaced = is_model and getattr(cls, "model_config", {}).get("validate_assignment")
    has_all = first.keys() <= getattr(instance, "__dict__", {}).keys()
    return bool(cls.__weakrefoffset__) and has_all and not is_replaced


def _warn_program(instance_id: int) -> None:
    if watched := _by_id.pop(instance_id, None):
        _program_warnings.show(watched.warnings(), may_raise=False)
