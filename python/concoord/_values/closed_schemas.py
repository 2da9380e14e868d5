"""Validates input as pydantic does, but refuses the keys that pydantic would drop by default.

A class that sets `extra` itself keeps that choice, also for the classes within it. Nothing is
refused in the input of a before or wrap validator, which may read any key. The key of a computed
field, or of a field with `init=False`, is dropped, since a client may send back what it has read.
"""

from __future__ import annotations

import copy
import dataclasses
import functools
import sys
from typing import TYPE_CHECKING, Any

from concoord._values.core_schemas import CHILDREN, Schema, all_in, map_under

if TYPE_CHECKING:
    from collections.abc import Callable

_OF_UNKNOWN_KEYS = frozenset({"extra_forbidden", "unexpected_keyword_argument"})
"""The types of pydantic's errors for a key that names no field."""

_OPTION = "extra_fields_behavior"

_CLASSES = frozenset({"model", "dataclass", "typed-dict"})

_CLOSED = ":closed"
"""Ends the name of the closed copy of a definition. The open parts refer to the original."""


class ClosedSchema:
    """A core schema in which the models, dataclasses and typed dicts refuse unknown keys."""

    def __init__(self, schema: Schema) -> None:
        """Derive it from the core schema of a type."""
        self._schema = schema
        self._computed = {key for each in all_in(schema) for key in _computed_keys(each)}
        self._validators: dict[str | None, Any] = {}

    def _validator(self, computed: str | None = None) -> Any:
        """Return a validator. The classes that compute this key stay open in it."""
        if computed not in self._validators:
            create = sys.modules["pydantic_core"].SchemaValidator
            schema = _closed(self._schema, computed)
            try:
                self._validators[computed] = create(schema, _use_prebuilt=False)
            except TypeError:  # an older pydantic lacks the option
                self._validators[computed] = create(schema)
        return self._validators[computed]

    def validate(self, data: Any, run: Callable[[Any, Any], Any]) -> Any:
        """Return `run(validator, data)`, which calls a method of the `SchemaValidator`."""
        invalid = sys.modules["pydantic_core"].ValidationError
        try:
            return run(self._validator(), data)
        except invalid as error:
            places = [it for it in unknown_keys(error) if it[-1] in self._computed]
            if not places:
                raise
        # An error does not name its class. But if it remains while the classes that compute its key
        # are open, it belongs to another class.
        for key in dict.fromkeys(it[-1] for it in places):
            try:
                run(self._validator(key), data)
            except invalid as error:
                others = {it for it in unknown_keys(error) if it[-1] == key}
                places = [it for it in places if it not in others]
        data = copy.deepcopy(data)
        for place in places:
            _remove(data, place)
        return run(self._validator(), data)


def unknown_keys(error: Any) -> list[tuple[Any, ...]]:
    """Return the places of the unknown keys that a `ValidationError` reports."""
    return [it["loc"] for it in error.errors() if it["type"] in _OF_UNKNOWN_KEYS and it["loc"]]


def _closed(schema: Schema, computed: str | None) -> Schema:
    kind = schema.get("type")
    if kind == "definition-ref":
        return {**schema, "schema_ref": schema["schema_ref"] + _CLOSED}
    if _stays_open(schema):
        return schema
    close = functools.partial(_closed, computed=computed)
    closed = {
        key: map_under(close, key, it) if key in CHILDREN or key == "json_schema" else it
        for key, it in schema.items()
    }
    if kind == "definitions":
        copies = ({**it, "ref": it["ref"] + _CLOSED} for it in closed["definitions"])
        closed["definitions"] = [*schema["definitions"], *copies]
    config = closed.get("config", {})
    if kind in _CLASSES and _OPTION not in config and computed not in _computed_keys(schema):
        closed["config"] = {**config, _OPTION: "forbid"}
        if closed.get("extra_behavior") == "ignore":
            closed["extra_behavior"] = "forbid"
    return closed


def _stays_open(schema: Schema) -> bool:
    """Return whether the user's code decides about the unknown keys at and below a schema."""
    if schema.get("type") not in _CLASSES:
        return _reads_input(schema)
    is_tolerant = schema.get("config", {}).get(_OPTION) in {"ignore", "allow"}
    return is_tolerant or _reads_input(schema.get("schema", {}))


def _reads_input(schema: Schema) -> bool:
    """Return whether a schema gives its raw input to a validator of the user."""
    if schema.get("type") not in {"function-before", "function-wrap"}:
        return False
    function = schema["function"]["function"]
    module = getattr(getattr(function, "func", function), "__module__", None) or ""
    # Pydantic has such functions for types like `Sequence`. It also wraps validators of version 1.
    return not module.startswith("pydantic.") or module.endswith("._decorators_v1")


def _computed_keys(schema: Schema) -> set[str]:
    """Return the keys that a class has in its dump, but does not take as input."""
    if schema.get("type") not in _CLASSES:
        return set()
    computed = schema.get("schema", schema).get("computed_fields") or ()
    keys = {name for it in computed for name in (it["property_name"], it.get("alias")) if name}
    if schema["type"] == "dataclass":
        keys.update(it.name for it in dataclasses.fields(schema["cls"]) if not it.init)
    return keys


def _remove(data: Any, place: tuple[Any, ...]) -> None:
    """Remove a key. Pydantic also names the members of unions in a place, so those are skipped."""
    for key in place[:-1]:
        keys = range(len(data)) if isinstance(data, (list, tuple)) else data
        if isinstance(keys, (range, dict)) and key in keys:
            data = data[key]
    if isinstance(data, dict):
        data.pop(place[-1], None)
