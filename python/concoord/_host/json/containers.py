"""The shapes that are built from other shapes: collections, unions, and constrained types.

A *shape* converts a JSON value to an annotated type, and has the JSON schemas of that type.
"""

from __future__ import annotations

import collections
import functools
import json
import math
import operator
from collections import abc
from typing import TYPE_CHECKING, Any

from concoord._base import rules
from concoord._host.json.errors import MismatchError
from concoord._host.json.schemas import Definitions, Schema, expected, names_of, type_of
from concoord._host.json.shape import ANY, Memo, Shape
from concoord._values import frozendicts

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

COLLECTIONS: dict[type, type] = {
    **{cls: cls for cls in (list, tuple, set, frozenset, collections.deque)},
    **dict.fromkeys([abc.Iterable, abc.Collection, abc.Container, abc.Reversible], list),
    **dict.fromkeys([abc.Sequence, abc.MutableSequence], list),
    **dict.fromkeys([abc.Set, abc.MutableSet], set),
}
"""For each annotation, the class that an array becomes."""

MAPPINGS: dict[type, type] = {
    **{cls: cls for cls in (dict, collections.OrderedDict, collections.Counter)},
    **dict.fromkeys([abc.Mapping, abc.MutableMapping, collections.defaultdict], dict),
}
"""For each annotation, the class that an object becomes."""

COLLIDING_KEYS_MAX = 64
"""As in `value/keys.rs`: more keys with the same hash would take quadratic time."""

KEY_CHARS_MAX, KEY_DEPTH_MAX = 1000, 16
"""Limits for a key that is parsed as JSON."""

_ARRAYS = (list, tuple, set, frozenset)

_BOUNDS = {
    "gt": (operator.gt, "exclusiveMinimum", "greater than"),
    "ge": (operator.ge, "minimum", "at least"),
    "lt": (operator.lt, "exclusiveMaximum", "less than"),
    "le": (operator.le, "maximum", "at most"),
    "multiple_of": (lambda value, step: value % step == 0, "multipleOf", "a multiple of"),
    "min_length": (lambda value, least: len(value) >= least, "min", "a length of at least"),
    "max_length": (lambda value, most: len(value) <= most, "max", "a length of at most"),
}
"""The attributes of the constraints in the package `annotated_types`."""


def collection(annotation: type, item: Shape) -> Shape:
    """Return the shape of a collection whose items have one shape."""
    cls = COLLECTIONS[annotation]
    native = tuple(it for it in _ARRAYS if issubclass(it, annotation))

    def read(value: Any, memo: Memo) -> Any:
        if not isinstance(value, _ARRAYS):
            raise MismatchError(expected("an array", value))
        items = [item.read_at(index, each, memo) for index, each in enumerate(value)]
        if isinstance(value, native) and all(map(operator.is_, items, value)):
            return value
        wanted = type(value) if type(value) in native else cls
        return wanted(_checked_keys(items) if wanted in {set, frozenset} else items)

    return Shape(
        read,
        {"type": "array", "items": item.argument},
        {"type": "array", "items": item.result},
        native,
    )


def fixed_tuple(items: list[Shape]) -> Shape:
    """Return the shape of a tuple with a shape for each item."""

    def read(value: Any, memo: Memo) -> Any:
        if not isinstance(value, (list, tuple)):
            raise MismatchError(expected("an array", value))
        if len(value) != len(items):
            message = f"expected {len(items)} items, not {len(value)}"
            raise MismatchError(message)
        new = tuple(item.read_at(index, value[index], memo) for index, item in enumerate(items))
        return value if isinstance(value, tuple) and all(map(operator.is_, new, value)) else new

    def schema(parts: list[Schema]) -> Schema:
        bounds = {"type": "array", "minItems": len(parts), "maxItems": len(parts)}
        return {**bounds, "prefixItems": parts} if parts else bounds

    arguments, results = [it.argument for it in items], [it.result for it in items]
    return Shape(read, schema(arguments), schema(results), (tuple,))


def mapping(annotation: type, key: Shape, item: Shape, definitions: Definitions) -> Shape:
    """Return the shape of a dict. A key that is no text is written as a text with its JSON."""
    is_text = functools.cache(lambda: "string" in definitions.types(key.argument))

    def read_key(name: Any, memo: Memo) -> Any:
        try:
            return key.read(_parse_key(name) if type(name) is str and not is_text() else name, memo)
        except MismatchError as error:
            raise MismatchError(((name,), f"as a key: {error.flaws[0][1]}")) from None

    def read(value: Any, memo: Memo) -> Any:
        if not isinstance(value, dict) and not frozendicts.matches(type(value)):
            raise MismatchError(expected("an object", value))
        keys = _checked_keys([read_key(name, memo) for name in value])
        items = [item.read_at(name, each, memo) for name, each in value.items()]
        pairs = dict(zip(keys, items, strict=True))
        if len(pairs) < len(keys) and rules.current.refuses_merged_keys:
            _refuse_merged_keys(value, keys)
        return MAPPINGS.get(annotation, annotation)(pairs)

    def schema(keys: Schema, items: Schema) -> Schema:
        whole = {"type": "object", "additionalProperties": items}
        types = definitions.types(keys)
        if types == {"integer"}:
            return {**whole, "propertyNames": {"pattern": "^-?[0-9]+$"}}
        is_limited = types == {"string"} and keys != {"type": "string"}
        return {**whole, "propertyNames": keys} if is_limited else whole

    return Shape(
        read, schema(key.argument, item.argument), schema(key.result, item.result), (dict,)
    )


def union(members: list[Shape], definitions: Definitions) -> Shape:
    """Return the shape of a union. A value that already has a member's type is not converted."""
    if ANY in members:
        return ANY

    @functools.cache
    def candidates(cls: type, kind: str | None) -> list[Shape]:
        def rank(member: Shape) -> int:
            return member.native.index(cls) if cls in member.native else 100

        fitting = [it for it in members if kind is None or kind in definitions.types(it.argument)]
        return sorted(fitting, key=rank)

    def read(value: Any, memo: Memo) -> Any:
        cls: type = type(value)
        errors = []
        for member in candidates(cls, type_of(value)):
            try:
                return member.read(value, memo)
            except MismatchError as error:
                errors.append(error)
        if not errors:
            raise MismatchError(expected(names_of(definitions.types(argument)), value))
        # Report the error of the member that got furthest, since the client probably meant it.
        raise max(errors, key=lambda error: (len(error.flaws[0][0]), -len(error.flaws)))

    argument = {"anyOf": [it.argument for it in members]}
    native = tuple(cls for it in members for cls in it.native)
    return Shape(read, argument, {"anyOf": [it.result for it in members]}, native)


def constrained(inner: Shape, metadata: Iterable[object], definitions: Definitions) -> Shape:
    """Return a shape that also checks the constraints of `annotated_types`, such as `Gt(0)`."""
    known = [it for it in metadata if type(it).__module__ == "annotated_types"]
    bounds = [(name, getattr(it, name, None)) for it in known for name in _BOUNDS]
    bounds = [(name, bound) for name, bound in bounds if bound is not None]
    argument, types = dict(inner.argument), definitions.types(inner.argument)
    for name, bound in bounds:
        keyword = _BOUNDS[name][1]
        if name.endswith("_length"):
            suffixes = {"string": "Length", "array": "Items", "object": "Properties"}
            argument.update((keyword + end, bound) for it, end in suffixes.items() if it in types)
        elif type(bound) is int or (type(bound) is float and math.isfinite(bound)):
            argument[keyword] = bound

    def read(value: Any, memo: Memo) -> Any:
        value = inner.read(value, memo)
        for name, bound in () if value is None else bounds:
            holds, _, words = _BOUNDS[name]
            if not _holds(holds, value, bound):
                message = f"expected {words} {bound}"
                raise MismatchError(message)
        return value

    return inner._replace(read=read, argument=argument) if bounds else inner


def _holds(test: Callable[[Any, Any], Any], value: Any, bound: Any) -> bool:
    try:
        return bool(test(value, bound))
    except (TypeError, ArithmeticError):  # such as a naive time and a bound with an offset
        return False


def _parse_key(text: str) -> Any:
    if len(text) > KEY_CHARS_MAX or text.count("[") + text.count("{") > KEY_DEPTH_MAX:
        return text
    try:
        return json.loads(text)
    except ValueError:
        return text


def _refuse_merged_keys(names: Iterable[Any], keys: list[Any]) -> None:
    """Raise for the first name that has become the same key as an earlier one."""
    seen = set()
    for name, key in zip(names, keys, strict=True):
        if key in seen:
            raise MismatchError(((name,), "as a key: given twice, in different spellings"))
        seen.add(key)


def _checked_keys(keys: list[Any]) -> list[Any]:
    """Return the keys of a dict or the elements of a set, if Python can store them quickly."""
    chosen = (it for it in keys if type(it) not in {str, bytes})
    try:
        counts = collections.Counter(
            hash(it) for it in chosen if type(it) is not int or it.bit_length() > 64
        )
    except TypeError as error:
        raise MismatchError(str(error)) from None
    if max(counts.values(), default=0) > COLLIDING_KEYS_MAX:
        message = f"more than {COLLIDING_KEYS_MAX} keys have the same hash"
        raise MismatchError(message)
    return keys
