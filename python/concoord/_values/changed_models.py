"""Reads the stored values of a model whose fields have changed, by its aliases and validators.

Stored values are the output of validators, and a second run may change them again. So only the
fields without a stored value get one, and a value that has only moved is not validated.
"""

from __future__ import annotations

import copy
import functools
import inspect
import sys
from typing import TYPE_CHECKING, Any

from concoord._values import dropped_values

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._values.adapter import Values

_PROBE = "unknownfield"


@functools.lru_cache(maxsize=1024)
def aliases(cls: Any) -> dict[str, list[str]]:
    """Return the other names of each field that has some."""
    found = {}
    for name, field in cls.model_fields.items():
        choices = getattr(field.validation_alias, "choices", [field.validation_alias])
        if names := [it for it in choices if isinstance(it, str) and it != name]:
            found[name] = names
    return found


@functools.lru_cache(maxsize=1024)
def can_adapt(cls: Any) -> bool:
    """Return whether `adapt` may change anything."""
    return bool(aliases(cls) or before_validators(cls))


def adapt(cls: Any, stored: Values, validate: Callable[[str, Any], Any]) -> Values:
    """Return the values by their new names. Those that nothing has taken keep their old ones."""
    missing = [name for name in cls.model_fields if name not in stored]
    if not missing or not can_adapt(cls):
        return stored
    try:
        found, taken = _from_validators(cls, stored, missing, validate)
    except MemoryError:
        raise
    except Exception as error:
        # Unless a stored field needs the validator, that is only meant for input.
        if stored.keys() - cls.model_fields - {it for each in aliases(cls).values() for it in each}:
            dropped_values.report(
                f"a validator of {cls.__qualname__} raises {type(error).__name__} for older values"
            )
        found, taken = {}, set()
    for name in missing:
        if alias := next((it for it in aliases(cls).get(name, ()) if it in stored), None):
            found.setdefault(name, stored[alias])
            taken.add(alias)
    return {it: stored[it] for it in stored if it in cls.model_fields or it not in taken} | found


def _from_validators(
    cls: Any, stored: Values, missing: list[str], validate: Callable[[str, Any], Any]
) -> tuple[Values, set[str]]:
    """Return what the `before` validators give the missing fields, and the fields that they pop."""
    if not before_validators(cls):
        return {}, set()
    # Validators often change their input.
    copies, found = copy.deepcopy(stored), {}
    comparable = [it for it in stored if it in cls.model_fields and copies[it] == stored[it]]
    data = _prepared(cls, dict(copies))
    for name in missing:
        if key := next((it for it in (name, *aliases(cls).get(name, ())) if it in data), None):
            has_moved = any(data[key] is copies[it] for it in copies.keys() - cls.model_fields)
            found[name] = data[key] if has_moved else validate(name, data[key])
    # Existing fields keep their values. If a validator changes one, a popped field may be in there.
    is_kept = all(data.get(it, stored[it]) == stored[it] for it in comparable)
    popped = stored.keys() - data.keys() if is_kept else set()
    # A validator that drops all unknown fields does not mean to give up these.
    is_meant = found and popped and _PROBE in _prepared(cls, copy.deepcopy(stored) | {_PROBE: "x"})
    return found, popped if is_meant else set()


def _prepared(cls: Any, data: Values) -> Values:
    for validator in before_validators(cls):
        data = validator.validate_python(data)
    return data


@functools.lru_cache(maxsize=1024)
def before_validators(cls: Any) -> list[Any]:
    """Return the `mode="before"` validators of the whole model, in the order in which they run."""
    core, found = sys.modules["pydantic_core"], []
    for each in reversed(cls.__pydantic_decorators__.model_validators.values()):
        if each.info.mode == "before":
            takes_info = len(inspect.signature(each.func).parameters) > 1
            function = {"type": "with-info" if takes_info else "no-info", "function": each.func}
            found.append(core.SchemaValidator({"type": "function-plain", "function": function}))
    return found
