"""Refuses input whose validation would stall a worker, before pydantic gets it.

Pydantic tries each member of a union, so a recursive one takes exponential time. It also converts
between `int` and `Decimal` in quadratic time, and `Decimal("1e999999999")` is a short text.
"""

from __future__ import annotations

import decimal
import itertools
import sys
from typing import TYPE_CHECKING, Any

from concoord._values.core_schemas import Schema, all_in

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    Pairs = Iterable[tuple[Schema, Any]]

STEPS_MAX = 1_000_000
"""A step applies one part of a schema to one value, for a member of a union after the first.

This many steps take one or two seconds. All other work is proportional to the size of the input.
"""

DIGITS_MAX = 4300
"""Python's own limit for the conversion of a text to an `int`."""

_INT_LIMIT = 10**DIGITS_MAX
_CONTAINERS = (dict, list, tuple, set, frozenset)
_TEXTS = (str, bytes, bytearray)
_CHARACTERS_PER_STEP = 16
_SCALARS = {
    "none", "bool", "int", "float", "decimal", "str", "bytes", "literal", "enum", "date", "time",
    "datetime", "timedelta", "uuid", "is-instance",
}  # fmt: skip
_RECORDS = {"model-fields", "typed-dict", "dataclass-args", "arguments", "named-tuple"}


class Budget:
    """The steps that several validations have taken together."""

    steps = 0
    unsent_bytes = 0
    """What the items of ranges and empty arrays would have taken."""


call_budget = Budget()
"""For all arguments of a call or a transaction. A host resets it for each step and each read."""


class Effort:
    """Follows pydantic's way through input."""

    def __init__(self, schema: Schema) -> None:
        """Take a core schema."""
        self._schema, parts = schema, list(all_in(schema))
        self._definitions = {each["ref"]: each for each in parts if "ref" in each}
        self._followed = _CONTAINERS + (_TEXTS if _contains(schema, "json") else ())
        self._above_unions = {
            id(each)
            for each in (parts if _contains(schema, "union") else ())
            if _contains(each, "union", "definition-ref")
        }

    def count(self, data: Any, budget: Budget) -> None:
        """Add the steps for some input. Raise `ValueError` if they exceed the budget."""
        pending = [(self._schema, data, False)]
        while pending:
            schema, value, is_repeated = pending.pop()
            is_relevant = is_repeated or id(schema) in self._above_unions
            if not is_relevant or not isinstance(value, self._followed):
                continue
            if is_repeated and schema["type"] == "json":
                budget.steps += len(value) // _CHARACTERS_PER_STEP
            for part, each in self._parts(schema, value):
                pending.append((part, each, is_repeated))
                budget.steps += is_repeated
                is_repeated = is_repeated or schema["type"] == "union"
            if budget.steps > STEPS_MAX:
                message = (
                    "validation would take too long: send less, or give unions a discriminator"
                )
                raise ValueError(message)

    def _parts(self, schema: Schema, value: Any) -> Pairs:
        """Return the schemas that pydantic applies next, each with its value."""
        kind = schema["type"]
        if isinstance(value, _TEXTS):
            if kind == "json":
                return _each(schema.get("schema"), _parsed(value))
        elif kind in _RECORDS:
            return _fields(schema, value)
        elif "values_schema" in schema and isinstance(value, dict):
            keys = _each(schema.get("keys_schema"), value)
            return itertools.chain(keys, _each(schema.get("values_schema"), value.values()))
        elif "items_schema" in schema:
            return _each(schema["items_schema"], value)
        return [(each, value) for each in self._inner(schema, value)]

    def _inner(self, schema: Schema, value: Any) -> list[Schema]:
        """Return the schemas that get the same value."""
        kind = schema["type"]
        if kind == "definition-ref":
            return [self._definitions[schema["schema_ref"]]]
        if kind == "union":
            members = (it[0] if isinstance(it, tuple) else it for it in schema["choices"])
            # The first one is free, and these refuse a container at once.
            return sorted(members, key=lambda it: it["type"] in _SCALARS)
        if kind == "tagged-union":
            return _tagged(schema, value)
        keys = "schema", "lax_schema", "python_schema", "arguments_schema"
        return [*schema.get("steps", ()), *(schema[key] for key in keys if key in schema)]


def refuse_huge_numbers(data: Any) -> None:
    """Raise `ValueError` if input contains a number whose conversion would take too long."""
    pending = [[data]]
    while pending:
        for value in pending.pop():
            kind = type(value)
            if kind is str or kind is float or (kind is int and abs(value) < _INT_LIMIT):
                continue
            if isinstance(value, _CONTAINERS):
                pending.append([*value, *value.values()] if isinstance(value, dict) else [*value])
            elif _is_huge(value):
                message = f"a number has more than {DIGITS_MAX} digits"
                raise ValueError(message)


def _contains(schema: Schema, *kinds: str) -> bool:
    return any(each.get("type") in kinds for each in all_in(schema))


def _parsed(text: str | bytes | bytearray) -> list[Any]:
    """Return the value in the text of a `Json` field, if it has one."""
    try:
        return [sys.modules["pydantic_core"].from_json(text)]
    except (ValueError, TypeError):
        return []


def _is_huge(value: Any) -> bool:
    if isinstance(value, decimal.Decimal):
        return abs(value.adjusted()) > DIGITS_MAX or len(str(value)) > DIGITS_MAX
    return isinstance(value, int) and abs(value) >= _INT_LIMIT


def _each(schemas: Schema | list[Schema] | None, values: Iterable[Any]) -> Pairs:
    """Pair values with the schemas for their positions. The last one is repeated."""
    if not schemas:
        return ()
    listed = schemas if isinstance(schemas, list) else [schemas]
    return zip(itertools.chain(listed, itertools.repeat(listed[-1])), values, strict=False)


def _fields(schema: Schema, value: Any) -> Iterator[tuple[Schema, Any]]:
    fields = schema["fields" if "fields" in schema else "arguments_schema"]
    named = fields if isinstance(fields, dict) else {it["name"]: it for it in fields}
    if not isinstance(value, dict):  # for a named tuple
        value = dict(zip(named, value, strict=False))
    for name, field in named.items():
        found = _find(field.get("validation_alias", name), value)
        # A missing field is an error, which takes time as well.
        if found or name in value or field["schema"]["type"] != "default":
            yield field["schema"], found[0] if found else value.get(name)
    extras = schema.get("extras_schema", {"type": "any"})
    yield from _each(extras, (each for name, each in value.items() if name not in named))


def _tagged(schema: Schema, value: Any) -> list[Schema]:
    """Return the member that a value names."""
    choices, discriminator = schema["choices"], schema["discriminator"]
    try:
        tags = [discriminator(value)] if callable(discriminator) else _find(discriminator, value)
    except Exception:  # it may expect what a validator makes of the value
        return []
    return [each for tag, each in choices.items() if tag in tags[:1]]


def _find(alias: Any, value: Any) -> list[Any]:
    """Return the values under an alias, which is a key, a path, or a list of paths."""
    paths = [[alias]] if isinstance(alias, str) else alias
    found = []
    for path in paths if isinstance(paths[0], list) else [paths]:
        place = value
        try:
            for key in path:
                place = place[key]
        except (LookupError, TypeError):
            continue
        found.append(place)
    return found
