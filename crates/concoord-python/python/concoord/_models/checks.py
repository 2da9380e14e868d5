"""Checks that a finished instance satisfies the constraints of its pydantic class.

The validator of the class can't do that. It expects input, so it may refuse its own output: a
validator that splits a text gets a list. This module derives another one from the core schema:

- Types and constraints stay, and are strict.
- Validators with the mode `after` run on a copy, and their results are dropped.
- Those with the modes `before`, `wrap` and `plain` convert input, and are left out.
- A nested model only needs the right class. It was checked when it was created.
"""

from __future__ import annotations

import copy
import functools
import operator
import sys
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from concoord._models import Values

Schema = dict[str, Any]

_CHILDREN = frozenset({
    "schema", "items_schema", "keys_schema", "values_schema", "choices", "steps", "lax_schema",
    "strict_schema", "python_schema", "fields", "extras_schema", "extras_keys_schema",
    "arguments_schema", "definitions",
})  # fmt: skip
"""The keys of a schema under which it has others."""

_ONLY_FOR_INPUT = frozenset({"validation_alias", "on_error", "now_op", "serialization", "metadata"})
"""`now_op` is among them, since a date does not stay in the future."""

_ADVICE = (
    "ConCoord checks each model in the arguments of a call. If the validators of this one turn "
    'valid input into invalid fields, give its class revalidate_instances="never"'
)

_IMPORTS = "import_string"
_READ_FILES = frozenset({"validate_file", "validate_directory", "validate_new", "validate_socket"})


class Hazards(NamedTuple):
    """What the validation of input would do, as the name of the type that does it."""

    anywhere: str | None
    """It lets the sender import a module, or read the environment."""
    on_replicas: str | None
    """Its result depends on the host."""


def is_checked(cls: Any) -> bool:
    """Return False if the class itself says that its instances must not be validated again."""
    return bool(cls.model_config.get("revalidate_instances") != "never")


def check(instance: Any, values: Values) -> None:
    """Raise `ValidationError` if the instance, which has these fields and extras, is invalid."""
    cls: Any = type(instance)
    checker = _checker(cls)
    # Pydantic does not validate defaults, and `name: str = None` is common.
    values = {name: it for name, it in values.items() if not checker.is_exempt(name, it)}
    if checker.runs_user_code:
        instance, values = copy.deepcopy((instance, values))
    try:
        checker.validate(instance, values)
    except sys.modules["pydantic_core"].ValidationError as error:
        if checker.runs_user_code:
            vars(error)["__notes__"] = [_ADVICE]
        raise


@functools.lru_cache(maxsize=1024)
def hazards(cls: Any) -> Hazards:
    """Return what speaks against validating input for a class."""
    return hazards_in(core_schema(cls))


def hazards_in(whole: Schema) -> Hazards:
    """Return what speaks against validating input with a core schema."""
    anywhere = on_replicas = None
    for schema in _all(whole):
        function = _function(schema)
        name = getattr(function, "__name__", None) if _is_own(function) else None
        bases = getattr(schema.get("cls"), "__mro__", ())
        if name == _IMPORTS:
            anywhere = "ImportString"
        elif any(base.__module__ == "pydantic_settings.main" for base in bases):
            anywhere = "BaseSettings"
        elif name in _READ_FILES:
            on_replicas = "a path that is looked up"
        elif "now_op" in schema:
            on_replicas = f"a {schema['now_op']} {schema['type']}"
    return Hazards(anywhere, on_replicas)


def core_schema(cls: Any) -> Schema:
    """Return the schema of a class. Complete the class if it has forward references."""
    if not getattr(cls, "__pydantic_complete__", True):
        # Without the variables of the calling frame.
        if hasattr(cls, "model_rebuild"):
            cls.model_rebuild(_parent_namespace_depth=0)
        else:
            sys.modules["pydantic.dataclasses"].rebuild_dataclass(cls, _parent_namespace_depth=0)
    return dict(cls.__pydantic_core_schema__)


class _Checker:
    """The derived validator of a class."""

    def __init__(self, cls: Any) -> None:
        self.runs_user_code = False
        self._instances: list[Any] = []
        schema, definitions = core_schema(cls), []
        if schema["type"] == "definitions":
            schema, definitions = schema["schema"], schema["definitions"]
        by_reference = {each["ref"]: each for each in definitions}
        # A `model_validator` is around the schema of the class, and gets the instance. A
        # `root_validator` is inside of it, and gets the fields.
        after: list[Schema] = []
        around: list[Schema] = []
        config: Schema = {}
        while schema["type"] != "model-fields":
            if schema["type"] == "definition-ref":
                schema = by_reference[schema["schema_ref"]]
                continue
            if schema["type"] == "function-after":
                after.append(schema)
            elif schema["type"] == "model":
                around, after = after, []
            config, is_root = schema.get("config", config), schema.get("root_model")
            # A class with a schema of its own may have no fields in it.
            schema = schema.get("schema", {"type": "model-fields", "fields": {}})
            if is_root:
                break
        self._is_root = getattr(cls, "__pydantic_root_model__", False)
        fields = {"root": {"schema": schema}} if self._is_root else schema["fields"]
        declared = cls.model_fields
        self._defaults = {
            name: declared[name].default
            for name, field in fields.items()
            if name in declared and (self._is_root or _has_default(field["schema"]))
        }
        whole = self._derive(schema)
        for each in reversed(after):
            whole = self._derive_function({**each, "schema": whole})
        whole = _after(lambda _: self._instances[-1], whole)
        for each in reversed(around):
            whole = self._derive_function({**each, "schema": whole})
        derived = [{**self._derive(each), "ref": each["ref"]} for each in definitions]
        self._validator = sys.modules["pydantic_core"].SchemaValidator(
            {"type": "definitions", "schema": whole, "definitions": derived},
            {**config, "validate_default": False},
        )

    def is_exempt(self, name: str, value: Any) -> bool:
        """Return whether pydantic would not have validated this value of a field."""
        default = self._defaults.get(name, self)
        return type(default) is type(value) and default == value

    def validate(self, instance: Any, values: Values) -> None:
        """Validate the values. The validators of the whole model get the instance."""
        if self._is_root and not values:
            return
        self._instances.append(instance)
        try:
            self._validator.validate_python(
                values["root"] if self._is_root else values, strict=True
            )
        finally:
            self._instances.pop()

    def _derive(self, schema: Schema) -> Schema:
        kind = schema.get("type", "")
        if kind in {"model", "dataclass"}:
            generic = getattr(schema["cls"], "__pydantic_generic_metadata__", {}).get("origin")
            return {"type": "is-instance", "cls": generic or schema["cls"]}
        derived = {
            key: _map(self._derive, key, value) if key in _CHILDREN else value
            for key, value in schema.items()
            if key not in _ONLY_FOR_INPUT
        }
        if kind == "json":
            return dict(derived.get("schema", {"type": "any"}))
        if kind == "default":
            return {**derived, "validate_default": False}
        return self._derive_function(derived) if kind.startswith("function-") else derived

    def _derive_function(self, schema: Schema) -> Schema:
        """Return what takes the place of a function, whose inner schema is derived already."""
        kind, function = schema["type"], _function(schema)
        inner: Schema = schema.get("schema", {"type": "any"})
        if hasattr(getattr(function, "__self__", None), "encoder") and _is_own(function):
            # Such as `Base64Str`, whose value is decoded.
            return {"type": "str"} if function.__name__ == "decode_str" else inner
        if kind == "function-before":
            return inner
        if _is_own(function):
            if inner["type"] == "enum" and kind == "function-after" and _takes_value(function):
                return {"type": "literal", "expected": [it.value for it in inner["members"]]}
            imports = getattr(function, "__name__", None) == _IMPORTS
            return {"type": "callable"} if imports else schema
        if kind != "function-after":
            return inner
        self.runs_user_code = True
        validator = schema["function"]["function"]

        def keep(value: Any, *info: Any) -> Any:
            validator(value, *info)
            return value

        return {**schema, "function": {**schema["function"], "function": keep}}


_checker = functools.lru_cache(maxsize=1024)(_Checker)


def _after(function: Callable[[Any], Any], inner: Schema) -> Schema:
    described = {"type": "no-info", "function": function}
    return {"type": "function-after", "function": described, "schema": inner}


def _has_default(schema: Schema) -> bool:
    return schema["type"] == "default" and "default" in schema


def _function(schema: Schema) -> Any:
    """Return the function of a validator without its bound arguments, or `None`."""
    described = schema.get("function")
    function = described["function"] if isinstance(described, dict) else None
    return function.func if isinstance(function, functools.partial) else function


def _is_own(function: Any) -> bool:
    """Return whether a function is part of pydantic. These accept their own output."""
    module = getattr(function, "__module__", None) or ""
    if module.endswith("._decorators_v1"):
        return False  # it wraps a validator of the user
    return module.startswith("pydantic.") or isinstance(function, operator.attrgetter)


def _takes_value(function: Any) -> bool:
    """Return whether this is the function behind `use_enum_values`."""
    return isinstance(function, operator.attrgetter) or function.__name__ == "<lambda>"


def _map(convert: Callable[[Schema], Any], key: str, value: Any) -> Any:
    """Convert the schemas under a key. There may be labels and names among them."""
    if isinstance(value, (list, tuple)):
        return type(value)(_map(convert, "", each) for each in value)
    if not isinstance(value, dict):
        return value
    if key in {"fields", "choices"}:
        return {name: _map(convert, "", each) for name, each in value.items()}
    return convert(value)


def _all(schema: Schema) -> Iterator[Schema]:
    """Yield a schema and all that it contains."""
    pending = [schema]
    while pending:
        yield (each := pending.pop())
        for key in [key for key in each if key in _CHILDREN]:
            _map(pending.append, key, each[key])
