"""Adapts stored values to the code before the last upgrade, which lacks their new fields.

Only the newer code knows the defaults and aliases of its fields, so its export adds them to each
instance. The functions here then drop or rename fields, and leave the rest to `by_name.py`.
"""

from __future__ import annotations

import collections
import enum
import functools
import sys
from typing import TYPE_CHECKING, Any, NoReturn

from concoord._host.migration import by_name
from concoord._host.migration.by_name import Format, Names, Values
from concoord._host.migration.checks import MigrationError
from concoord._host.state.model_state import FIELDS_SET
from concoord._values import changed_models, instances
from concoord._values.kinds import fields_of, has_default_value, is_model

if TYPE_CHECKING:
    from collections.abc import Iterable

    from concoord._values.former_names import Name

FORCE = "Save a backup and add --force, or upgrade to a corrected version"

COUNTED_MAX = 100_000
"""Once more than this many records would lose values, a rollback fails without counting on."""

_lost: list[str] = []
"""What the record that is being migrated has lost: a description for each non-default value."""
_lost_in: dict[object, list[str]] = {}
"""What each migrated record has lost, by the key of the record."""


class Direction(enum.Enum):
    """Whether an upgrade goes to newer code or back. It mirrors `concoord_protocol::code`."""

    FORWARD = 0
    ROLLBACK = 1
    FORCED_ROLLBACK = 2
    DROPPING_VALUES = 3
    """Forward, but fields that the new code lacks are dropped, as in a forced rollback."""
    RENEWAL = 4
    """Forward, but only the ready-made classes and the entries of old indexes change."""

    @property
    def runs_migrations(self) -> bool:
        """Whether objects run their migrations and get new attributes."""
        return self not in {Direction.ROLLBACK, Direction.FORCED_ROLLBACK}


@functools.cache
def missing_class(name: str) -> type:
    """Return a placeholder for a class that this code lacks. Only dropped fields may hold it."""

    def refuse(*_: object) -> NoReturn:
        raise MigrationError(f"a stored value has the class {name}, which the earlier code lacks")

    return type(name, (), {"__reduce_ex__": refuse})


def load_renamed(names: list[Name]) -> type:
    """Return a class of values that the newer code has renamed, by the first name that fits."""
    for name in names:
        if (cls := instances.find(*name)) is not None:
            return cls
    raise AttributeError(names[0].path)


def with_defaults(value: Any, reduced: Any) -> Any:
    """Change what `export.py` has reduced a value to, so that this module loads it."""
    cls: Any = type(value)
    if reduced is NotImplemented or not (fields := fields_of(cls)):
        return reduced
    defaulted = [name for name in fields if has_default_value(value, name)]
    if reduced[0] is by_name.load_tuple:
        return load_tuple, (*reduced[1], defaulted), *reduced[2:]
    if reduced[0] is not by_name.load_object:
        return reduced
    # A validator may have converted the value.
    has_moved = is_model(cls) and not changed_models.before_validators(cls)
    aliases = changed_models.aliases(cls) if has_moved else {}
    return (
        load_object,
        (*reduced[1], aliases),
        (*reduced[2], defaulted, aliases),
        None,
        None,
        load_state,
    )


def load_tuple(cls: Any, values: Values, defaulted: list[str]) -> Any:
    """As `by_name.load_tuple`."""
    kept = _kept(cls, tuple(values), {})
    _count_lost(cls, values.keys() - kept.keys() - {*defaulted})
    return by_name.load_tuple(cls, {name: values[name] for name in kept})


def load_object(cls: Any, names: Names, aliases: dict[str, list[str]]) -> Any:
    """As `by_name.load_object`."""
    return by_name.load_object(cls, tuple(_kept(cls, names, aliases).values()))


def load_state(instance: Any, stored: tuple[Any, ...]) -> None:
    """As `by_name.load_state`."""
    form, names, state, defaulted, aliases = stored
    kept = _kept(type(instance), names, aliases)
    if tuple(kept.values()) != names:
        values, dropped = by_name.values_in(Format[form], names, state), {*names} - kept.keys()
        _count_lost(type(instance), dropped.intersection(values).difference(defaulted))
        state = {kept.get(name, name): it for name, it in values.items() if name not in dropped}
        if FIELDS_SET in state:
            state[FIELDS_SET] = {
                kept.get(it, it) for it in sorted(state[FIELDS_SET]) if it not in dropped
            }
        form, names = Format.ATTRIBUTES.name, tuple(kept.values())
    by_name.load_state(instance, (form, names, state))


def lose_timers(methods: Iterable[str]) -> None:
    """Note timers that will fail, since they don't fit this code."""
    _lost.extend(f"timers of {method}" for method in methods)


def end_record(key: object, direction: Direction) -> None:
    """Store the losses since the last call as the losses of this record."""
    _lost_in.pop(key, None)
    if _lost and direction is Direction.ROLLBACK:
        _lost_in[key] = _lost.copy()
    _lost.clear()


def check_losses(*, is_last: bool) -> None:
    """Raise `MigrationError` if anything but defaults is lost."""
    if len(_lost_in) > (0 if is_last else COUNTED_MAX):
        counts = collections.Counter(it for lost in _lost_in.values() for it in lost)
        least = "" if is_last else "at least "
        listed = ", ".join(f"{what} ({least}{count:,})" for what, count in sorted(counts.items()))
        raise MigrationError(f"the rollback would lose {listed}. {FORCE}")


def _kept(cls: Any, names: Names, aliases: dict[str, list[str]]) -> dict[str, str]:
    """Return the stored fields that the class has, each with its name there."""
    fields = fields_of(cls)
    if fields is None or by_name.has_own_setstate(cls):
        return {name: name for name in names}
    kept: dict[str, str] = {}
    for name in names:
        former = [it for it in aliases.get(name, ()) if it not in (*names, *kept.values())]
        if found := [it for it in (name, *former) if it in fields]:
            kept[name] = found[0]
    return kept


def _count_lost(cls: type, names: set[str]) -> None:
    _lost.extend(sys.intern(f"values of {cls.__qualname__}.{name}") for name in names)
