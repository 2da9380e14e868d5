"""Replaces the value at a path in a hosted object, and puts the old value back for an undo.

The *holders* of a path are the object and each value that the path passes through. Only the object
is changed in place. Each other holder is replaced by a changed copy, because that holder may be
frozen, or may be shared with the code and other objects, as after `self.limits = DEFAULT_LIMITS`.

No setter, validator or constructor of a user runs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base.paths import MISSING, PYDANTIC_DICTS, storage_of
from concoord._host.state.layouts import BASES
from concoord._host.state.model_state import FIELDS_SET, slots_of
from concoord._host.state.undo import copy_state

if TYPE_CHECKING:
    from collections.abc import Sequence

    from concoord._base.paths import Path, Step

_ATTRS_HASH = "_attrs_cached_hash"
"""The attribute in which a class of attrs with `cache_hash=True` keeps the hash of an instance."""


class _OldAttribute(NamedTuple):
    step: Step
    value: Any
    was_set: bool
    """False if the attribute is a field of a pydantic model, and had its default."""


class Replaced:
    """Replaces the values of one edit, and keeps what the undo of that edit needs."""

    def __init__(self) -> None:
        """Begin an edit."""
        self._attributes: dict[str, _OldAttribute] = {}
        """The old value of each attribute of the object at which a path begins."""

    def replace(self, instance: Any, path: Path, value: Any) -> None:
        """Store a value at a path, which must exist."""
        steps = path.steps
        holders = _holders(instance, steps)
        if holders is None or any(it is instance for it in holders[1:]):
            raise LookupError(f"the path {path.text!r} leads back to its object: shorten it")
        for at in range(len(steps) - 1, 0, -1):
            value = _changed_copy(holders[at], steps[at], value)
            _mark(value, steps[at].name, is_set=True)
        first = steps[0]
        old = _old_attribute(instance, first)
        _write(instance, first, value)
        _mark(instance, first.name, is_set=True)
        self._attributes.setdefault(first.name, old)

    def put_back(self, instance: Any) -> None:
        """Undo the edit. No method may have changed the object since the edit."""
        for old in self._attributes.values():
            _write(instance, old.step, old.value)
            _mark(instance, old.step.name, is_set=old.was_set)


def _old_attribute(instance: Any, step: Step) -> _OldAttribute:
    value = storage_of(type(instance)).read(instance, step)
    names = _fields_set(instance)
    return _OldAttribute(step, value, was_set=names is None or step.name in names)


def _holders(instance: Any, steps: Sequence[Step]) -> list[Any] | None:
    """Return the holder of each step, or `None` if the steps lead to no value."""
    holders: list[Any] = []
    value = instance
    for step in steps:
        storage = storage_of(type(value))
        if holders and not storage.is_open:
            return None
        holders.append(value)
        value = storage.read(value, step)
    return None if value is MISSING else holders


def _changed_copy(holder: Any, step: Step, value: Any) -> Any:
    cls: Any = type(holder)
    storage = storage_of(cls)
    base: Any = next(it for it in cls.__mro__ if it in BASES)
    is_item = step.name in storage.positions
    if base in (tuple, frozenset):
        items = list(base.__iter__(holder))
        if is_item:
            items[storage.positions[step.name]] = value
        copy = base.__new__(cls, items)
    else:
        copy = base.__new__(cls)
    copy_state(holder, copy)
    # A pydantic model keeps a part of its attributes in containers, which the copy must not share.
    for name, slot in slots_of(cls).items():
        if name in (FIELDS_SET, *PYDANTIC_DICTS) and slot.__get__(copy) is not None:
            slot.__set__(copy, slot.__get__(copy).copy())
    if _ATTRS_HASH in storage.attribute_names(copy):
        object.__setattr__(copy, _ATTRS_HASH, None)
    if not is_item:
        _write(copy, step, value)
    return copy


def _write(holder: Any, step: Step, value: Any) -> None:
    """Replace the value that `Storage.read` finds."""
    storage = storage_of(type(holder))
    name = step.name
    if name in storage.slots:
        storage.slots[name].__set__(holder, value)
    elif name in storage.positions:
        raise TypeError("an object that is itself a tuple can't be edited")
    elif (attributes := storage.dict_with(holder, name)) is not None:
        dict.__setitem__(attributes, name, value)
    else:
        dict.__setitem__(holder, step.key_in(holder), value)


def _mark(holder: Any, name: str, *, is_set: bool) -> None:
    """Add a field to `model_fields_set` of a pydantic model, or remove the field from there.

    Otherwise `model_dump(exclude_unset=True)` would leave a new value out.
    """
    names = _fields_set(holder)
    if names is None or name.startswith("_"):
        return
    if is_set:
        names.add(name)
    else:
        names.discard(name)


def _fields_set(holder: Any) -> Any:
    """Return `model_fields_set` of a pydantic model, and `None` for any other value."""
    cls: type = type(holder)
    slot = slots_of(cls).get(FIELDS_SET)
    return None if slot is None else slot.__get__(holder)
