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


class Replaced(NamedTuple):
    """What an undo needs to know about one replaced attribute of the object."""

    step: Step
    old_value: Any
    was_unset: bool
    """Whether the attribute is a field of a pydantic model that had its default."""


def replace(instance: Any, path: Path, value: Any) -> Replaced:
    """Store a value at a path, which must exist."""
    holders = _holders(instance, path.steps)
    if holders is None:
        raise LookupError(f"another change of this edit has removed the path {path.text!r}")
    first, *inner_steps = path.steps
    for holder, step in reversed(list(zip(holders[1:], inner_steps, strict=True))):
        value = _changed_copy(holder, step, value)
    old_value = storage_of(type(instance)).read(instance, first)
    _write(instance, first, value)
    return Replaced(first, old_value, _mark_as_set(instance, first.name))


def put_back(instance: Any, replaced: list[Replaced]) -> None:
    """Undo replacements, the last one first."""
    for step, old_value, was_unset in reversed(replaced):
        # The undo of a later call may have restored the object from a pickle, which lacks the
        # attributes that `__getstate__` leaves out.
        if storage_of(type(instance)).read(instance, step) is MISSING:
            continue
        _write(instance, step, old_value)
        if was_unset:
            _fields_set(instance).discard(step.name)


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
        _mark_as_set(copy, step.name)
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


def _mark_as_set(holder: Any, name: str) -> bool:
    """Add a field to `model_fields_set` of a pydantic model. Return whether it was missing there.

    Otherwise `model_dump(exclude_unset=True)` would leave the new value out.
    """
    names = _fields_set(holder)
    if names is None or name.startswith("_") or name in names:
        return False
    names.add(name)
    return True


def _fields_set(holder: Any) -> Any:
    """Return `model_fields_set` of a pydantic model, and `None` for any other value."""
    cls: type = type(holder)
    slot = slots_of(cls).get(FIELDS_SET)
    return None if slot is None else slot.__get__(holder)
