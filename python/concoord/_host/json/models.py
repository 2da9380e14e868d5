"""Lets pydantic validate, serialize and describe its own types.

Only a hosted class imports pydantic: this module meets its types only if one has.
"""

from __future__ import annotations

import decimal
import functools
import importlib
import json
from typing import Any

from concoord._base import rules
from concoord._host.json.errors import ERRORS_MAX, MismatchError, Path, constructed
from concoord._host.json.schemas import Definitions, Schema, expected, names_of, type_of
from concoord._host.json.shape import SINGLE, Memo, Shape, float_text
from concoord._values import checks
from concoord._values.closed_schemas import ClosedSchema
from concoord._values.effort import Effort, call_budget, refuse_huge_numbers


def is_pydantic(annotation: object) -> bool:
    """Return whether pydantic defines how to validate a class, or metadata of `Annotated`."""
    cls = annotation if isinstance(annotation, type) else type(annotation)
    names = "__pydantic_validator__", "__get_pydantic_core_schema__"
    return any(hasattr(cls, name) for name in names) or cls.__module__.startswith("pydantic.")


def dump(value: Any) -> Any:
    """Return an instance of such a class as JSON data."""
    cls: type = type(value)
    return _adapter(cls).dump_python(value, mode="json", by_alias=True)


def model(annotation: Any, definitions: Definitions) -> Shape:
    """Return the shape of such a class, or of an `Annotated` with such metadata."""
    native = (annotation,) if isinstance(annotation, type) else ()
    if hasattr(annotation, "__pydantic_complete__") and native:
        checks.core_schema(annotation)
    adapter = importlib.import_module("pydantic").TypeAdapter(annotation)
    invalid = importlib.import_module("pydantic").ValidationError
    hazard = next(filter(None, checks.hazards_in(adapter.core_schema)), None)
    argument = _schema(adapter, "validation", annotation, definitions)
    effort = Effort(adapter.core_schema)
    closed = ClosedSchema(adapter.core_schema)

    def read(data: Any, memo: Memo) -> Any:
        if hasattr(type(data), "__pydantic_validator__") and isinstance(data, native):
            return data  # it came as `$instance`
        if hazard is not None:
            message = f"its type contains {hazard}, whose validation depends on the host"
            raise MismatchError(message)
        data = _checked(argument, data, definitions, memo)
        constructed(lambda: refuse_huge_numbers(data))
        constructed(lambda: effort.count(data, call_budget))
        try:
            if rules.current.keeps_unknown_fields:
                return closed.validate(data, _validate)
            return _validate(adapter, data)
        except invalid as error:
            errors = error.errors(include_url=False, include_input=False)[:ERRORS_MAX]
            raise MismatchError(*((_path(it, data), it["msg"]) for it in errors)) from None

    result = _schema(adapter, "serialization", annotation, definitions)
    return Shape(read, argument, result, native)


def _validate(validator: Any, data: Any) -> Any:
    # Only from JSON does a strict model accept a text for a date.
    if _is_json(data):
        return validator.validate_json(json.dumps(data))
    return validator.validate_python(data)


@functools.cache
def _adapter(cls: type) -> Any:
    return importlib.import_module("pydantic").TypeAdapter(cls)


@functools.cache
def _generator() -> type:
    """Return a generator of schemas that marks the values which become a `Decimal`."""
    base: Any = importlib.import_module("pydantic.json_schema").GenerateJsonSchema

    def decimal_schema(self: Any, schema: Schema) -> Any:
        described = base.decimal_schema(self, schema)
        for each in described.get("anyOf", ()):
            each["format"] = "decimal"
        return described

    return type("Generator", (base,), {"decimal_schema": decimal_schema})


def _schema(adapter: Any, mode: str, annotation: Any, definitions: Definitions) -> Schema:
    prefix = definitions.prefix()
    try:
        # Only for a list of types does pydantic put the outermost class into the definitions, too.
        schemas, shared = adapter.json_schemas(
            [(0, mode, adapter)], ref_template=prefix + "{model}", schema_generator=_generator()
        )
        parts = json.loads(json.dumps([schemas[0, mode], shared.get("$defs", {})], allow_nan=False))
    except Exception:
        if not isinstance(annotation, type):
            raise
        # A model may have fields that JSON can't describe. It still validates.
        return {}
    definitions.update((prefix + name, each) for name, each in parts[1].items())
    for fields in (it.get("properties", {}) for it in parts[1].values()):
        for name, field in fields.items():
            # Pydantic does not check a default, as in `name: str = None`. Results may contain it.
            if "default" in field and type_of(field["default"]) not in definitions.types(field):
                default = {"const": field.pop("default")}
                fields[name] = {"anyOf": [field, default]} if mode == "serialization" else field
    schema: Schema = parts[0]
    return schema


def _is_json(value: Any) -> bool:
    if type(value) is dict:
        return all(type(key) is str and _is_json(each) for key, each in value.items())
    if type(value) is int:
        return value.bit_length() <= 64
    return all(map(_is_json, value)) if type(value) is list else type_of(value) is not None


def _checked(schema: Any, value: Any, definitions: Definitions, memo: Memo) -> Any:
    """Refuse JSON types that a schema excludes. Pydantic would take `"5"` or `true` for an int.

    Return the value to validate. It is a copy if a number in it had to be replaced by its text.
    """
    kind = type_of(value)
    if kind is None or not schema or not isinstance(schema, dict):
        return value
    alternatives = definitions.alternatives(schema)
    fitting = [it for it in alternatives if kind in definitions.types(it)]
    if not fitting:
        raise MismatchError(expected(names_of(definitions.types(schema)), value))
    if type(value) is float:
        return _checked_float(value, fitting, alternatives, memo)
    if kind == "object" and len(fitting) > 1:
        fitting = [it for it in fitting if _has_tags(it, value)]
    if len(fitting) != 1 or kind not in {"array", "object"}:
        return value
    (only,) = fitting
    if kind == "array":
        parts, rest = dict(enumerate(only.get("prefixItems", ()))), only.get("items")
    else:
        parts, rest = only.get("properties", {}), only.get("additionalProperties")
    result = value
    for key, each in enumerate(value) if kind == "array" else value.items():
        try:
            checked = _checked(parts.get(key, rest), each, definitions, memo)
        except MismatchError as error:
            raise error.within(key) from None
        if checked is not each:
            result = value.copy() if result is value else result
            result[key] = checked
    return result


def _checked_float(
    value: float, fitting: list[Schema], alternatives: list[Schema], memo: Memo
) -> float | str:
    """Refuse a number that has lost digits. Return its text if only a `Decimal` can take that."""
    if all(it.get("type") == "integer" for it in fitting):
        SINGLE[int].read(value, memo)
    elif all(it.get("type") == "integer" or it.get("format") == "decimal" for it in fitting):
        SINGLE[decimal.Decimal].read(value, memo)
    is_decimal = all(
        it.get("type") == "null" or it.get("format") == "decimal" for it in alternatives
    )
    if is_decimal and rules.current.keeps_decimal_digits:
        # From a number, pydantic would drop the zeros at the end. A validator gets a text for each
        # fraction, so that the type of its input does not depend on the digits.
        return float_text(value, memo) or repr(value)
    return value


def _has_tags(schema: Schema, value: dict[Any, Any]) -> bool:
    """Return whether an object has the constants by which a union tells its members apart."""
    fields = schema.get("properties", {}).items()
    return all(value.get(name, it["const"]) == it["const"] for name, it in fields if "const" in it)


def _path(error: dict[str, Any], data: Any) -> Path:
    """Return where an error is in the data. Pydantic also names the members of unions there."""
    path = []
    for index, key in enumerate(error["loc"], 1):
        keys = range(len(data)) if isinstance(data, (list, tuple)) else data
        if isinstance(keys, (range, dict)) and key in keys:
            data = data[key]
        elif index < len(error["loc"]) or not error["type"].startswith("missing"):
            continue
        path.append(key)
    return tuple(path)
