"""Validates input as pydantic does, but refuses the keys that pydantic would drop by default.

A class that sets `extra` itself keeps that choice. The key of a computed field is dropped, since a
client may send back what it has read.
"""

from __future__ import annotations

import copy
import functools
import sys
from typing import TYPE_CHECKING, Any

from concoord._values.core_schemas import CHILDREN, Schema, all_in, map_under

if TYPE_CHECKING:
    from collections.abc import Callable

_OF_UNKNOWN_KEYS = frozenset({"extra_forbidden", "unexpected_keyword_argument"})
"""The types of pydantic's errors for a key that names no field."""

_OPTION = "extra_fields_behavior"


class ClosedSchema:
    """A core schema in which the models, dataclasses and typed dicts refuse unknown keys."""

    def __init__(self, schema: Schema) -> None:
        """Derive it from the core schema of a type."""
        self._schema = schema
        computed = (it for each in all_in(schema) for it in each.get("computed_fields") or ())
        self._computed = {it.get("alias") or it["property_name"] for it in computed}

    @functools.cached_property
    def _validator(self) -> Any:
        create = sys.modules["pydantic_core"].SchemaValidator
        try:
            return create(_closed(self._schema), _use_prebuilt=False)
        except TypeError:  # an older pydantic lacks the option
            return create(_closed(self._schema))

    def validate(self, data: Any, run: Callable[[Any, Any], Any]) -> Any:
        """Return `run(validator, data)`, which calls a method of the `SchemaValidator`."""
        try:
            return run(self._validator, data)
        except sys.modules["pydantic_core"].ValidationError as error:
            places = [it for it in unknown_keys(error) if it[-1] in self._computed]
            if not places:
                raise
        data = copy.deepcopy(data)
        for place in places:
            _remove(data, place)
        return run(self._validator, data)


def unknown_keys(error: Any) -> list[tuple[Any, ...]]:
    """Return the places of the unknown keys that a `ValidationError` reports."""
    return [it["loc"] for it in error.errors() if it["type"] in _OF_UNKNOWN_KEYS and it["loc"]]


def _closed(schema: Schema) -> Schema:
    closed = {
        key: map_under(_closed, key, it) if key in CHILDREN or key == "json_schema" else it
        for key, it in schema.items()
    }
    config = closed.get("config", {})
    if closed.get("type") in {"model", "dataclass", "typed-dict"} and _OPTION not in config:
        closed["config"] = {**config, _OPTION: "forbid"}
        if closed.get("extra_behavior") == "ignore":
            closed["extra_behavior"] = "forbid"
    return closed


def _remove(data: Any, place: tuple[Any, ...]) -> None:
    """Remove a key. Pydantic also names the members of unions in a place, so those are skipped."""
    for key in place[:-1]:
        keys = range(len(data)) if isinstance(data, (list, tuple)) else data
        if isinstance(keys, (range, dict)) and key in keys:
            data = data[key]
    if isinstance(data, dict):
        data.pop(place[-1], None)
