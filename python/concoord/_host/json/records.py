"""The shapes of classes with fields: dataclasses, attrs classes, named tuples and typed dicts."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._host.json.errors import ERRORS_MAX, MismatchError, Path, constructed
from concoord._host.json.schemas import Schema, expected
from concoord._host.json.shape import ANY, Memo, Shape

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._values.adapter import Attribute


class Field(NamedTuple):
    """A key of a JSON object."""

    shape: Shape
    is_required: bool


def object_schema(fields: dict[str, Field], pick: Callable[[Shape], Schema]) -> Schema:
    """Return the schema of an object with these keys."""
    return {
        "type": "object",
        "properties": {name: pick(field.shape) for name, field in fields.items()},
        "required": [name for name, field in fields.items() if field.is_required],
    }


def read_fields(
    fields: dict[str, Field], others: Shape | None, value: dict[Any, Any], memo: Memo
) -> dict[Any, Any]:
    """Read an object. `others` is the shape for further keys, if it may have them."""
    found = {}
    flaws: list[tuple[Path, str]] = []
    for name, each in value.items():
        if len(flaws) >= ERRORS_MAX:
            break
        shape = fields[name].shape if name in fields else others
        if shape is None:
            flaws.append(((name,), f"unknown; expected {', '.join(fields) or 'nothing'}"))
            continue
        try:
            found[name] = shape.read_at(name, each, memo)
        except MismatchError as error:
            flaws += error.flaws
    flaws += (((k,), "missing") for k, it in fields.items() if it.is_required and k not in value)
    if flaws:
        raise MismatchError(*flaws)
    return found


def typed_dict(fields: dict[str, Field]) -> Shape:
    """Return the shape of a `TypedDict`. As for type checkers, it may have further keys."""

    def read(value: Any, memo: Memo) -> Any:
        if not isinstance(value, dict):
            raise MismatchError(expected("an object", value))
        return read_fields(fields, ANY, value, memo)

    argument = object_schema(fields, lambda it: it.argument)
    return Shape(read, argument, object_schema(fields, lambda it: it.result), (dict,))


def record(cls: Any, parameters: dict[str, Field], stored: list[tuple[Attribute, Shape]]) -> Shape:
    """Return the shape of a class with these parameters of its constructor, and these fields."""
    is_tuple = issubclass(cls, tuple)

    def read_instance(value: Any, memo: Memo) -> Any:
        """Check an instance that came as `$instance`. Its constructor does not run."""
        new = {
            it.name: shape.read_at(it.key, getattr(value, it.name), memo)
            for it, shape in stored
            if hasattr(value, it.name)
        }
        if is_tuple:
            return tuple.__new__(type(value), new.values())
        for name, each in new.items():
            object.__setattr__(value, name, each)
        return value

    def read(value: Any, memo: Memo) -> Any:
        if isinstance(value, cls):
            return read_instance(value, memo)
        if is_tuple and isinstance(value, (list, tuple)) and len(value) <= len(parameters):
            value = dict(zip(parameters, value, strict=False))
        if not isinstance(value, dict):
            raise MismatchError(expected("an object", value))
        arguments = read_fields(parameters, None, value, memo)
        return constructed(lambda: cls(**arguments))

    argument = object_schema(parameters, lambda it: it.argument)
    argument["additionalProperties"] = False
    fields = {it.key: Field(shape, is_required=True) for it, shape in stored}
    result = object_schema(fields, lambda it: it.result)
    if is_tuple:
        argument, result = {"anyOf": [argument, _as_array(argument)]}, _as_array(result)
    return Shape(read, argument, result, (cls,))


def _as_array(schema: Schema) -> Schema:
    """Return the schema of an array with the values of an object."""
    items = list(schema["properties"].values())
    array = {"type": "array", "minItems": len(schema["required"]), "maxItems": len(items)}
    return {**array, "prefixItems": items} if items else array
