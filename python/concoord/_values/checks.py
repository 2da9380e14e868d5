"""Checks that a finished instance satisfies the constraints of its pydantic class.

The validator of the class can't do that. It expects input, so it may refuse its own output: a
validator that splits a text gets a list. This module derives another one from the core schema:

- Types and constraints stay, and are strict.
- Validators of the user are left out. They may refuse their own output, or depend on the host.
- Lengths and patterns describe the input of a field's validator, so they are left out with it.
- One with the mode `wrap` or `plain` replaces the validation of its field, which may be anything.
- A nested model only needs the right class. It was checked when it was created.
"""

from __future__ import annotations

import enum
import functools
import operator
import sys
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules
from concoord._values import caller_warnings, generics
from concoord._values.core_schemas import CHILDREN, Schema, all_in, map_under
from concoord._values.effort import Effort, call_budget

if TYPE_CHECKING:
    from concoord._values.adapter import Values

_ONLY_FOR_INPUT = frozenset({"validation_alias", "on_error", "now_op", "serialization", "metadata"})
"""`now_op` is among them, since a date does not stay in the future."""

_ADVICE = (
    "ConCoord checks the fields of each model in the arguments of a call. If a validator of this "
    "class turns a valid field into one that has another type or breaks a constraint, turn the "
    'check off: class {}(BaseModel, revalidate_instances="never")'
)

_CHANGED_LENGTH = (
    "a field of {0} breaks its length or pattern. If a validator of the model does that, "
    'turn the check off: class {0}(BaseModel, revalidate_instances="never")'
)
"""The warning that calls of cluster versions 4 and 5 get in place of the error."""

_LENGTHS = "min_length", "max_length", "pattern"
_CHECK_LENGTHS = frozenset({"min_length_validator", "max_length_validator"})

_IMPORTS = "import_string"
_READ_FILES = frozenset({"validate_file", "validate_directory", "validate_new", "validate_socket"})


class _Lengths(enum.Enum):
    """Which lengths and patterns are checked."""

    ALL = enum.auto()
    UNVALIDATED = enum.auto()
    """Those after which no validator of the field runs."""
    NONE = enum.auto()


class Hazards(NamedTuple):
    """What the validation of input would do, as the name of the type that does it."""

    anywhere: str | None
    """It lets the sender import a module, or read the environment."""
    on_replicas: str | None
    """Its result depends on the host."""


def is_checked(cls: Any) -> bool:
    """Return False if the class itself says that its instances must not be validated again."""
    return bool(cls.model_config.get("revalidate_instances") != "never")


def check(cls: type, values: Values) -> None:
    """Raise `ValidationError` if these fields and extras are invalid for a model."""
    name = generics.origin(cls).__name__
    lengths = _Lengths.UNVALIDATED if rules.current.allows_changed_lengths else _Lengths.ALL
    try:
        _checker(cls, lengths).validate(values)
    except sys.modules["pydantic_core"].ValidationError as error:
        may_warn = lengths is _Lengths.UNVALIDATED and not rules.current.checks_validated_models
        if not may_warn or not _may_be_from_model_validator(cls, values):
            vars(error)["__notes__"] = [_ADVICE.format(name)]
            raise
        caller_warnings.add(_CHANGED_LENGTH.format(name))


def _may_be_from_model_validator(cls: Any, values: Values) -> bool:
    """Return whether only lengths are invalid, and a validator can change any field afterwards."""
    validators = cls.__pydantic_decorators__.model_validators.values()
    if all(it.info.mode == "before" for it in validators):
        return False
    try:
        _checker(cls, _Lengths.NONE).validate(values)
    except sys.modules["pydantic_core"].ValidationError:
        return False
    return True


@functools.lru_cache(maxsize=1024)
def hazards(cls: Any) -> Hazards:
    """Return what speaks against validating input for a class."""
    return hazards_in(core_schema(cls))


def hazards_in(whole: Schema) -> Hazards:
    """Return what speaks against validating input with a core schema."""
    anywhere = on_replicas = None
    for schema in all_in(whole):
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

    def __init__(self, cls: Any, lengths: _Lengths) -> None:
        schema, definitions = core_schema(cls), []
        if schema["type"] == "definitions":
            schema, definitions = schema["schema"], schema["definitions"]
        by_reference = {each["ref"]: each for each in definitions}
        config: Schema = {}
        while schema["type"] != "model-fields":
            if schema["type"] == "definition-ref":
                schema = by_reference[schema["schema_ref"]]
                continue
            config, is_root = schema.get("config", config), schema.get("root_model")
            # A class with a schema of its own may have no fields in it.
            schema = schema.get("schema", {"type": "model-fields", "fields": {}})
            if is_root:
                break
        self._is_root = cls.__pydantic_root_model__
        fields = {"root": {"schema": schema}} if self._is_root else schema["fields"]
        self._defaults = {
            name: cls.model_fields[name].default
            for name, field in fields.items()
            if name in cls.model_fields and (self._is_root or _has_default(field["schema"]))
        }
        derive = functools.partial(_derive, changes_case=_changes_case(config), lengths=lengths)
        derived = [{**derive(each), "ref": each["ref"]} for each in definitions]
        whole = {"type": "definitions", "schema": derive(schema), "definitions": derived}
        self._effort = Effort(whole)
        if lengths is _Lengths.NONE:
            config = {key: it for key, it in config.items() if not key.endswith(_LENGTHS)}
        self._validator = sys.modules["pydantic_core"].SchemaValidator(
            whole,
            {**config, "validate_default": False},
        )

    def validate(self, values: Values) -> None:
        """Validate the values, except for defaults, such as that of `name: str = None`."""
        values = {name: it for name, it in values.items() if not self._is_default(name, it)}
        if values or not self._is_root:
            data = values["root"] if self._is_root else values
            self._effort.count(data, call_budget)
            self._validator.validate_python(data, strict=True)

    def _is_default(self, name: str, value: Any) -> bool:
        default = self._defaults.get(name, self)
        return type(default) is type(value) and default == value


_checker = functools.lru_cache(maxsize=1024)(_Checker)


def _derive(schema: Schema, *, changes_case: bool, lengths: _Lengths) -> Schema:
    kind = schema.get("type", "")
    if kind in {"model", "dataclass"}:
        return {"type": "is-instance", "cls": generics.origin(schema["cls"])}
    options = all_in(schema) if kind == "chain" else [schema, schema.get("config", {})]
    changes_case = changes_case or any(map(_changes_case, options))
    if lengths is _Lengths.UNVALIDATED and kind == "function-after":
        lengths = lengths if _is_own(_function(schema)) else _Lengths.NONE
    derive = functools.partial(_derive, changes_case=changes_case, lengths=lengths)
    derived = {
        key: map_under(derive, key, value) if key in CHILDREN else value
        for key, value in schema.items()
        if key not in _ONLY_FOR_INPUT
    }
    if changes_case:
        derived.pop("pattern", None)  # it describes the input
    if lengths is _Lengths.NONE:
        if getattr(_function(schema), "__name__", None) in _CHECK_LENGTHS:
            return dict(derived.get("schema", {"type": "any"}))
        derived = {key: it for key, it in derived.items() if key not in _LENGTHS}
    if callable(derived.get("discriminator")) and not _is_own(derived["discriminator"]):
        return {"type": "union", "choices": list(derived["choices"].values())}
    if kind == "json":
        return dict(derived.get("schema", {"type": "any"}))
    if kind == "default":
        # The result is dropped, so a factory need not run.
        return {"type": "default", "schema": derived["schema"], "default": None}
    return _derive_function(derived) if kind.startswith("function-") else derived


def _derive_function(schema: Schema) -> Schema:
    """Return what takes the place of a function, whose inner schema is derived already."""
    kind, function = schema["type"], _function(schema)
    inner: Schema = schema.get("schema", {"type": "any"})
    if not _is_own(function):
        # A `model_validator` returns an instance of its class.
        keeps_type = kind in {"function-before", "function-after"} or inner["type"] == "is-instance"
        return inner if keeps_type else {"type": "any"}
    name = getattr(function, "__name__", None)
    if hasattr(getattr(function, "__self__", None), "encoder"):
        # Such as `Base64Str`, whose value is decoded.
        return {"type": "str"} if name == "decode_str" else inner
    if kind == "function-before" or name in _READ_FILES:
        return inner
    if inner["type"] == "enum" and kind == "function-after" and _takes_value(function):
        return {"type": "literal", "expected": [it.value for it in inner["members"]]}
    return {"type": "callable"} if name == _IMPORTS else schema


def _changes_case(options: Schema) -> bool:
    return any(map(options.get, ["to_upper", "to_lower", "str_to_upper", "str_to_lower"]))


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
    is_predicate = getattr(function, "__name__", None) == "val_func"
    if is_predicate or module.endswith(("._decorators_v1", ".experimental.pipeline")):
        return False  # it wraps a function of the user
    return module.startswith("pydantic.") or isinstance(function, operator.attrgetter)


def _takes_value(function: Any) -> bool:
    """Return whether this is the function behind `use_enum_values`."""
    return isinstance(function, operator.attrgetter) or function.__name__ == "<lambda>"
