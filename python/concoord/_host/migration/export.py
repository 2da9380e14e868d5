"""Pickles a state for a worker with other code. `by_name.py` explains why, and loads it."""

from __future__ import annotations

import enum
import functools
from types import FunctionType
from typing import TYPE_CHECKING, Any

from concoord._base import rules
from concoord._concoord import Definitions
from concoord._host.migration.by_name import (
    Names,
    load_definition,
    load_export,
    load_flags,
    load_lambda,
    load_member,
    load_object,
    load_sentinel,
    load_stand_in,
    load_state,
    load_tuple,
)
from concoord._host.migration.rollback import Direction, load_renamed, with_defaults
from concoord._host.migration.shapes import form_of, has_own_format
from concoord._host.runtime.determinism import stores_functions
from concoord._host.state import functions, pickling, sentinels
from concoord._values import former_names
from concoord._values.kinds import fields_of, is_hashed_by_fields
from concoord.standin import Record, Row

if TYPE_CHECKING:
    from collections.abc import Callable

PLAIN_KEYS = frozenset({str, int, float, bytes, bool, type(None)})
"""The types of keys whose equality no change of the user's code can affect."""


class Export:
    """Pickles states, each with what the new worker must know beside it."""

    def __init__(self, renamed: dict[type, str], direction: Direction = Direction.FORWARD) -> None:
        """Take the new names of hosted classes."""
        self._renamed, self._is_rollback = renamed, direction is not Direction.FORWARD
        self._runs_migrations = direction.runs_migrations
        self._reducers: dict[type, Callable[[Any], Any] | None] = {}
        self._definitions = Definitions(self._note_keys)

    def dumps(self, state: Any) -> bytes:
        """Return a pickle that loads as the state."""
        return self._dumps(state, self._note_keys)

    def dumps_record(self, state: Any) -> bytes:
        """Return a pickle that has numbers in place of the `definitions`."""
        return self._dumps(state, self._definitions.persistent_id)

    def definitions(self) -> list[tuple[str, bytes]]:
        """Return the name and the pickle of each class and function in the records so far."""
        found = self._definitions.found()
        return [(it.__name__, pickling.dumps(it, reducer_override=self._reduce)) for it in found]

    def _dumps(self, state: Any, persistent_id: Callable[[Any], Any]) -> bytes:
        self._state = state
        self._containers: dict[int, Any] = {}
        self._fields: dict[int, tuple[type, Names]] = {}
        """The fields of classes that have their own format."""
        self._keys: list[list[Any]] = []
        """The keys of each dict and set that new code might compare differently."""
        self._unordered: list[list[Any]] = []
        """The elements of each set whose order depends on addresses, and so on the replica."""
        return pickling.dumps(self, reducer_override=self._reduce, persistent_id=persistent_id)

    def _reduce(self, value: Any) -> Any:
        if value is self:
            # The last three arguments are still empty. They fill up while the state is pickled.
            return load_export, (self._state, self._fields, self._keys, self._unordered)
        if isinstance(value, (type, FunctionType)):
            return self._reduce_definition(value)
        cls: Any = type(value)
        if names := sentinels.names_of(value):
            # Pass all names of the sentinel. The new code may lack one, as after an unused import
            # was deleted. Neither a rollback nor a sentinel that the old code lacks is refused.
            is_checked = self._runs_migrations and sentinels.is_defined(value)
            return load_sentinel if is_checked else sentinels.sentinel, (cls, *names)
        if cls in {Record, Row} and rules.current.revives_stand_ins:
            return load_stand_in, value.__reduce__()
        if cls not in self._reducers:
            self._reducers[cls] = _reducer_of(cls)
        if (reducer := self._reducers[cls]) is None:
            if fields := fields_of(cls):
                self._fields[id(cls)] = cls, tuple(fields)
            return NotImplemented
        return with_defaults(value, reducer(value)) if self._is_rollback else reducer(value)

    def _reduce_definition(self, value: Any) -> Any:
        """Refer to a renamed class, and to what is defined inside of it, by the new name."""
        reduced = functions.reduce(value) if stores_functions() else NotImplemented
        if reduced is not NotImplemented and reduced[0] is functions.load_lambda:
            module, text = reduced[1]
            moved = [name for cls, name in self._renamed.items() if cls.__module__ == module]
            return load_lambda, (module, text, min(moved, default=None)), *reduced[2:]
        if reduced is not NotImplemented:
            return reduced
        if self._is_rollback and (names := former_names.of(value)):
            return load_renamed, (
                [former_names.Name(value.__module__, value.__qualname__), *names],
            )
        for cls, name in self._renamed.items():
            inner = f"{value.__qualname__}.".removeprefix(f"{cls.__qualname__}.")
            if value.__module__ == cls.__module__ and len(inner) <= len(value.__qualname__):
                return load_definition, (name, inner.split(".")[:-1])
        return NotImplemented

    def _note_keys(self, value: Any) -> None:
        """Pickle passes dicts and sets only to this hook."""
        if not isinstance(value, (dict, set, frozenset)) or PLAIN_KEYS.issuperset(map(type, value)):
            return
        if len(value) > 1 and id(value) not in self._containers:
            self._containers[id(value)] = value
            self._keys.append(list(value))
            if not isinstance(value, dict) and _is_hashed_by_address(self._keys[-1]):
                self._unordered.append(self._keys[-1])


def _is_hashed_by_address(keys: list[Any]) -> bool:
    """Return whether an address may be part of the hash of any of these keys."""
    # Fields that are not hashed may form cycles.
    parts, seen = list(keys), {}
    while parts:
        part = parts.pop()
        cls: Any = type(part)
        if cls in PLAIN_KEYS or cls.__hash__ is None or id(part) in seen:
            continue
        if not is_hashed_by_fields(cls):
            return True
        seen[id(part)] = part
        is_container = isinstance(part, (tuple, frozenset))
        parts += part if is_container else [getattr(part, it, None) for it in fields_of(cls) or ()]
    return False


def _reducer_of(cls: Any) -> Callable[[Any], Any] | None:
    if issubclass(cls, enum.Enum):
        return _reduce_member
    if has_own_format(cls):
        return None
    form = form_of(cls)
    if form == "TUPLE":
        return _reduce_tuple
    return functools.partial(_reduce_object, form, tuple(fields_of(cls) or ()))


def _reduce_member(member: Any) -> Any:
    cls = type(member)
    if cls.__members__.get(member._name_) is member:
        return load_member, (cls, member._name_, member._value_)
    if not isinstance(member, enum.Flag):
        return NotImplemented  # `_missing_` has created it
    bits, rest = {}, member._value_
    for name, flag in cls.__members__.items():
        if flag._value_ and flag._value_ & rest == flag._value_:
            bits[name], rest = flag._value_, rest & ~flag._value_
    return load_flags, (cls, bits, rest)


def _reduce_tuple(value: Any) -> Any:
    values = dict(zip(value._fields, value, strict=True))
    return load_tuple, (type(value), values), getattr(value, "__dict__", None) or None


def _reduce_object(form: str, names: Names, value: Any) -> Any:
    reduced = value.__reduce_ex__(pickling.PROTOCOL)
    _, arguments, state, *_ = reduced
    if len(arguments) > 1:
        return reduced  # its `__new__` takes arguments, as that of `str` does
    # In two steps, since the state may refer to the object.
    return load_object, (type(value), names), (form, names, state), None, None, load_state
