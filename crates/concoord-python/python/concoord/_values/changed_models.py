"""Reads the stored values of a model whose fields have changed, by its aliases and validators.

Stored values are the output of validators, and a second run may change them again. So validation
gives only those fields for which an alias or a `before` validator of the model has found a value.
"""

from __future__ import annotations

import copy
import functools
import inspect
import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._values.adapter import Values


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
    return bool(aliases(cls) or _before_validators(cls))


def adapt(cls: Any, stored: Values, validate: Callable[[Values], Any]) -> Values:
    """Return the values by their new names. Those that nothing has taken keep their old ones."""
    declared = cls.model_fields
    missing, unknown = declared.keys() - stored.keys(), stored.keys() - declared.keys()
    # An extra field is no sign of a change.
    if not can_adapt(cls) or not (
        missing or (unknown and cls.model_config.get("extra") != "allow")
    ):
        return stored
    try:
        data = _prepared(cls, stored)
        # A field that was only added leaves the others as they are.
        found = [
            name
            for name in declared
            if name in data and (name in missing or (unknown and data[name] != stored[name]))
        ]
    except MemoryError:
        raise
    except Exception:
        # The validators are not meant for stored values.
        return stored
    try:
        model = validate(_copy(stored)) if found else None
    except (ValueError, TypeError):
        if unknown:
            raise
        return stored
    kept = {name: it for name, it in stored.items() if name in declared or name in data}
    return kept | {name: getattr(model, name) for name in found}


def _prepared(cls: Any, stored: Values) -> Values:
    """Do what pydantic does before it validates the fields."""
    data = _copy(stored)
    for validator in _before_validators(cls):
        data = validator.validate_python(data)
    for name, others in aliases(cls).items():
        for alias in others:
            if name not in data and alias in data:
                data[name] = data[alias] if alias in cls.model_fields else data.pop(alias)
    return data


def _copy(values: Values) -> Values:
    """Copy the input of validators, which often change it and the containers in it."""
    return {
        name: copy.copy(it) if type(it) in {list, dict, set} else it for name, it in values.items()
    }


@functools.lru_cache(maxsize=1024)
def _before_validators(cls: Any) -> list[Any]:
    """Return them in the order in which they run."""
    core, found = sys.modules["pydantic_core"], []
    for each in reversed(cls.__pydantic_decorators__.model_validators.values()):
        if each.info.mode == "before":
            takes_info = len(inspect.signature(each.func).parameters) > 1
            function = {"type": "with-info" if takes_info else "no-info", "function": each.func}
            found.append(core.SchemaValidator({"type": "function-plain", "function": function}))
    return found
