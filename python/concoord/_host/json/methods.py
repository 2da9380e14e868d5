"""Calls methods with JSON arguments, and publishes the schemas of their arguments and results."""

from __future__ import annotations

import functools
import inspect
import json
import re
from inspect import Parameter
from typing import Any

from concoord._base.index import Index, indexes_of, parent_class
from concoord._base.interface import CREATE, INIT, callables_of, default_of, parameters_of
from concoord._concoord import JSON_MARK
from concoord._host.json.annotations import Shapes, scope_of
from concoord._host.json.errors import MismatchError, Path, refusal
from concoord._host.json.records import Field, object_schema, read_fields
from concoord._host.json.schemas import TYPES, Schema, type_of
from concoord._host.json.shape import ANY, Memo, Shape, note_float_texts, with_units
from concoord._host.json.value_classes import describe_value_classes

_BY_POSITION = {Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD}
_BY_NAME = {Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY}

_DURATIONS = {"delay", "per", "seconds", "time_limit", "timeout"}
"""The ready-made classes annotate these as numbers, since their proxies convert the units."""

_LOST_PLUS = r"(:\d\d(?:\.\d+)?) (?=\d\d:?\d\d$)"
"""The `+` of an offset arrives as a space, unless the client has escaped it."""


class JsonMethod:
    """A method with the shapes of its parameters and its result."""

    def __init__(self, cls: type, name: str, attribute: Any, shapes: Shapes) -> None:
        """Examine the annotations."""
        parameters, returns = parameters_of(cls, name, attribute)
        function = getattr(attribute, "__func__", attribute)
        owner = next(it for it in cls.__mro__ if any(attribute is v for v in vars(it).values()))
        scope = scope_of(owner, {})
        scope = scope._replace(
            module=getattr(inspect.unwrap(function), "__globals__", scope.module)
        )
        self._definitions = shapes.definitions
        self._parameters = {it.name: it for it in parameters}
        self._fields = {
            it.name: Field(
                shapes.of(it.annotation, scope, allows_none=it.default is None),
                it.default is it.empty and it.kind in _BY_POSITION | _BY_NAME,
            )
            for it in parameters
        }
        if owner.__module__.startswith("concoord.object."):
            for each in _DURATIONS.intersection(self._fields):
                field = self._fields[each]
                self._fields[each] = field._replace(shape=with_units(field.shape))
        self._positional = [it.name for it in parameters if it.kind in _BY_POSITION]
        self._named = {it.name: self._fields[it.name] for it in parameters if it.kind in _BY_NAME}
        kinds = {it.kind: it.name for it in parameters}
        self._star, self._stars = map(kinds.get, [Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD])
        self._is_array = self._star is not None or Parameter.POSITIONAL_ONLY in kinds
        self._is_decorated = _is_decorated(function)
        self.result = shapes.of(None if name == INIT else returns, scope).result

    def convert(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, bool]:
        """Return marked arguments in their annotated types, and whether to reply in plain JSON."""
        is_plain, texts, *rest = kwargs.pop(JSON_MARK)
        memo: Memo = {}
        if len(rest) > 1:
            note_float_texts({**dict(enumerate(args)), **kwargs}, rest[0], memo)
        for name in filter(self._named.__contains__, texts):
            kwargs[name] = self._from_query(self._named[name].shape, texts[name], kwargs[name])
        if not self._is_decorated or self._binds(args, kwargs):
            args, kwargs = self._read(args, kwargs, memo)
        return (args, kwargs), bool(is_plain)

    def _binds(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
        try:
            inspect.Signature(list(self._parameters.values())).bind(*args, **kwargs)
        except TypeError:
            return False
        return True

    def _read(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], memo: Memo
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        flaws: list[tuple[Path, str]] = []

        def read(fields: dict[Any, Field], others: Shape | None, values: dict[Any, Any]) -> Any:
            try:
                return read_fields(fields, others, values, memo)
            except MismatchError as error:
                flaws.extend(error.flaws)
                return {}

        given = dict(zip(self._positional, args, strict=False))
        # A parameter that has no name for callers is missing now, if it was not given.
        fields = {
            k: self._fields[k] for k in self._positional if k in given or k not in self._named
        }
        first = read(fields, None, given)
        more, rest = dict(enumerate(args[len(given) :])), {}
        if more and self._star is None:
            flaws.append(((len(given),), f"expected at most {len(given)} arguments by position"))
        elif more and self._star is not None:
            start = len(flaws)
            rest = read({}, self._fields[self._star].shape, more)
            flaws[start:] = [((self._star, *path), text) for path, text in flaws[start:]]
        named = {name: field for name, field in self._named.items() if name not in given}
        twice = [name for name in kwargs if name in given and name in self._named]
        flaws += (((name,), "given twice") for name in twice)
        kwargs = read(named, self._others(), {k: v for k, v in kwargs.items() if k not in twice})
        if flaws:
            raise refusal(flaws)
        return (*first.values(), *rest.values()), kwargs

    def _others(self) -> Shape | None:
        return None if self._stars is None else self._fields[self._stars].shape

    def _from_query(self, shape: Shape, texts: list[str], guess: Any) -> Any:
        """Return an argument of a `GET`. `guess` has each text as JSON, if it is JSON."""
        item = self._definitions.item(shape.argument)
        if len(texts) > 1:
            pairs = zip(texts, guess, strict=True)
            return [self._from_text(item or {}, *pair) for pair in pairs]
        if item is None or isinstance(guess, list):
            return self._from_text(shape.argument, texts[0], guess)
        return [self._from_text(item, texts[0], guess)]

    def _from_text(self, schema: Schema, text: str, guess: Any) -> Any:
        """Return the text if a schema allows only strings, or no JSON of this type."""
        parts = [it for it in self._definitions.alternatives(schema) if it.get("type") != "null"]
        if all(it.get("format") in ("date-time", "time") for it in parts):
            return re.sub(_LOST_PLUS, r"\1+", text)
        if all(it.get("type") == "string" or it.get("format") == "decimal" for it in parts):
            return text
        types = self._definitions.types(schema)
        return text if "string" in types and type_of(guess) not in {*types, None} else guess

    def _is_structured(self, schema: Schema) -> bool:
        """Return whether a query needs JSON for an argument, and not a text for it or each item."""
        types = self._definitions.types(self._definitions.item(schema) or schema)
        return not types.isdisjoint({"array", "object"}) and len(types) < len(TYPES)

    def describe(self) -> dict[str, Any]:
        """Return the schema of the arguments, and the names of those that are JSON in a query."""
        if self._is_array:
            fields = [self._fields[name] for name in self._positional]
            schema: Schema = {
                "type": "array",
                "prefixItems": [it.shape.argument for it in fields],
                "minItems": sum(it.is_required for it in fields),
                "items": self._fields[self._star].shape.argument if self._star else False,
            }
            return {"arguments": {k: v for k, v in schema.items() if v != []}, "structured": []}
        schema, others = object_schema(self._named, lambda it: dict(it.argument)), self._others()
        schema["additionalProperties"] = others is not None and (others is ANY or others.argument)
        for name, each in schema["properties"].items():
            if (default := default_of(self._parameters[name])) is not None:
                each["description"] = f"default: {default}"
        structured = [name for name, it in schema["properties"].items() if self._is_structured(it)]
        return {"arguments": schema, "structured": structured}


class JsonMethods:
    """The methods of all hosted classes."""

    def __init__(self, classes: dict[str, type]) -> None:
        """Examine all at once, so that no shape depends on the order of calls."""
        self._shapes, self._classes = Shapes(), classes
        self._methods = {
            (class_name, name): JsonMethod(cls, name, attribute, self._shapes)
            for class_name, cls in classes.items()
            for name, attribute in {
                INIT: inspect.getattr_static(cls, "__init__"),
                **callables_of(cls),
            }.items()
        }

    def get(self, class_name: str, name: str) -> JsonMethod:
        """Return a method that clients may call."""
        return self._methods[class_name, name]

    def _described(self, index: Index) -> dict[str, Any]:
        described: dict[str, Any] = {"attributes": index.attributes, "unique": index.unique}
        if index.each_position is not None:
            described["each"] = index.attributes[index.each_position]
        if index.keep_none:
            described["keep_none"] = True
        if index.references is not None:
            described["references"] = parent_class(self._classes, index)
        return described

    @functools.cached_property
    def schemas(self) -> str:
        """The schemas as JSON, which the gateway's `openapi.rs` reads."""
        methods = self._methods.values()
        described, results, components = self._shapes.definitions.publish(
            [it.describe() for it in methods], [it.result for it in methods]
        )
        classes: dict[str, dict[str, Any]] = {}
        for (class_name, name), each, result in zip(self._methods, described, results, strict=True):
            classes.setdefault(class_name, {})[name] = {**each, "result": result}
        for each in classes.values():
            each[CREATE] = {**each[INIT], "result": {"type": "boolean"}}
        indexes = {
            name: {key: self._described(it) for key, it in indexes_of(cls).items()}
            for name, cls in self._classes.items()
        }
        return json.dumps(
            {
                "classes": classes,
                "components": components,
                "indexes": indexes,
                "value_classes": describe_value_classes(
                    self._classes.values(), self._shapes.classes
                ),
            }
        )


def _is_decorated(function: Any) -> bool:
    """Return whether a decorator of the user wraps a function, and so may take other arguments."""
    while hasattr(function, "__wrapped__"):
        if not getattr(function, "__globals__", {}).get("__name__", "").startswith("concoord."):
            return True
        function = function.__wrapped__
    return False
