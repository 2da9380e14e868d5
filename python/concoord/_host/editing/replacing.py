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


class _OldValue(NamedTuple):
    steps: Sequence[Step]
    value: Any
    were_set: Sequence[bool]
    """For each step, false if it names a field of a pydantic model that had its default."""


class Replaced:
    """Replaces the values of one edit, and keeps what the undo of that edit needs."""

    def __init__(self) -> None:
        """Begin an edit."""
        self._leaves: list[_OldValue] = []
        """The value at the end of each path."""
        self._attributes: dict[str, _OldValue] = {}
        """The value of each attribute of the object at which a path begins."""

    def replace(self, instance: Any, path: Path, value: Any) -> None:
        """Store a value at a path, which must exist."""
        steps = path.steps
        holders = _holders(instance, steps)
        if holders is None or any(it is instance for it in holders[1:]):
            raise LookupError(f"the path {path.text!r} leads back to its object: shorten it")
        leaf = _old_value(holders, steps)
        attribute = _old_value(holders[:1], steps[:1])
        _store(holders, steps, value, [True] * len(steps))
        self._leaves.append(leaf)
        self._attributes.setdefault(steps[0].name, attribute)

    def put_back(self, instance: Any, *, was_restored: bool) -> None:
        """Undo the edit. `was_restored`: the undo of a later method has restored the object.

        Usually the old attributes return. But such a method may have changed values that they
        share with their copies, and its undo may have put new instances in place of those values.
        Then the old values are stored like new ones, in further copies.
        """
        for old in reversed(self._leaves) if was_restored else self._attributes.values():
            # A restored object lacks the attributes that `__getstate__` leaves out.
            if holders := _holders(instance, old.steps):
                _store(holders, old.steps, old.value, old.were_set)


def _old_value(holders: list[Any], steps: Sequence[Step]) -> _OldValue:
    value = storage_of(type(holders[-1])).read(holders[-1], steps[-1])
    names = map(_fields_set, holders)
    were_set = [it is None or step.name in it for it, step in zip(names, steps, strict=True)]
    return _OldValue(steps, value, were_set)


def _store(holders: list[Any], steps: Sequence[Step], value: Any, are_set: Sequence[bool]) -> None:
    for at in range(len(steps) - 1, 0, -1):
        value = _changed_copy(holders[at], steps[at], value)
        _mark(value, steps[at].name, is_set=are_set[at])
    _write(holders[0], steps[0], value)
    _mark(holders[0], steps[0].name, is_set=are_set[0])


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
