"""The adapter for the models of pydantic 2."""

from __future__ import annotations

import functools
import sys
import types
from typing import Any

from concoord._base import facets, rules
from concoord._values import changed_models, checks, dropped_values, generics, unknown_fields
from concoord._values.adapter import (
    BUILT,
    PASSED_ON,
    Default,
    Fields,
    Parts,
    Values,
)
from concoord._values.closed_schemas import ClosedSchema, unknown_keys
from concoord._values.effort import Budget, Effort, call_budget, refuse_huge_numbers
from concoord.standin import DATACLASS

_MISSING = object()


def matches(cls: Any) -> bool:
    """Return whether a class is a model of pydantic 2."""
    base = getattr(sys.modules.get("pydantic.main"), "BaseModel", None)
    return base in cls.__mro__ and hasattr(base, "model_dump")


def defaults(cls: Any) -> Fields:
    """Return the fields with their defaults."""
    return {name: default_of(field) for name, field in cls.model_fields.items()}


def default_of(field: Any) -> Default | None:
    """Return the default of a `pydantic.Field`."""
    if field.is_required():
        return None
    if getattr(field, "default_factory_takes_validated_data", False):
        return lambda instance: field.default_factory(dict(getattr(instance, "__dict__", {})))
    return lambda _: field.get_default(call_default_factory=True)


def take_apart(model: Any) -> Parts:
    """Return the fields and extras of a model, and what else makes up the instance."""
    cls: Any = type(model)
    fields = [*_fields(model).items(), *(model.__pydantic_extra__ or {}).items()]
    others = list((model.__pydantic_private__ or {}).items())
    if (arguments := generics.describe(cls)) is not None:
        others.append((generics.ARGUMENTS, arguments))
    given = model.__pydantic_fields_set__
    others.append((BUILT, [name for name, _ in fields if name not in given]))
    parts = Parts(DATACLASS, False, fields, others)
    return unknown_fields.added_to(parts, model) if unknown_fields.KEY in vars(model) else parts


def build(cls: Any, fields: Values, others: Values, *, is_argument: bool) -> Any:
    """Create a model, or return `None` if the class has other fields."""
    if BUILT not in others:
        return _from_input(cls, fields, is_argument=is_argument)
    if not cls.__pydantic_complete__:
        checks.core_schema(cls)
    declared, policy = cls.model_fields, cls.model_config.get("extra")
    if fields.keys() != declared.keys() and rules.current.adapts_values:
        fields = adapt(cls, fields, is_argument=is_argument)
    extra = {name: value for name, value in fields.items() if name not in declared}
    if PASSED_ON in others and is_argument and policy != "allow":
        extra = {name: value for name, value in extra.items() if name not in others[PASSED_ON]}
    model, values = _empty(cls), {}
    for name, field in declared.items():
        if name in fields:
            values[name] = fields[name]
        elif not field.is_required():
            values[name] = _default(field, values)
    vars(model).update(values)
    given = [name for name in fields if name in declared or policy == "allow"]
    object.__setattr__(model, "__pydantic_fields_set__", set(given).difference(others[BUILT]))
    if not cls.__pydantic_root_model__:
        object.__setattr__(model, "__pydantic_extra__", extra if policy == "allow" else None)
    if not cls.__pydantic_root_model__ or cls.__private_attributes__:
        object.__setattr__(model, "__pydantic_private__", _private(cls, others))
    if is_argument and checks.is_checked(cls):
        checks.check(cls, {**values, **extra})
    if len(values) < len(declared) or (extra and policy == "forbid"):
        return None
    unknown = {} if policy == "allow" else extra
    if unknown or len(others) > 1:
        _keep_or_refuse(model, unknown, others, is_argument=is_argument)
    return model


def _keep_or_refuse(model: Any, fields: Values, others: Values, *, is_argument: bool) -> None:
    """Handle the fields, and the private attributes in `others`, that the model's class lacks."""
    cls, unset = type(model), others[BUILT]
    if not rules.current.keeps_unknown_fields:
        dropped_values.note_for_old_versions(cls, fields.keys() - unset, is_argument=is_argument)
        return
    known = {BUILT, PASSED_ON, generics.ARGUMENTS, *cls.__private_attributes__}
    private = {name: it for name, it in others.items() if name not in known}
    if is_argument:
        private = {
            name: it for name, it in private.items() if name not in others.get(PASSED_ON, ())
        }
        unknown_fields.refuse_data(cls, fields | private, {*unset, *private})
    elif fields or private:
        unknown_fields.keep(model, fields, private, unset)
        dropped_values.note(cls, fields.keys() - unset)


def _from_input(cls: Any, fields: Values, *, is_argument: bool) -> Any:
    """Validate fields that come from Rust or JSON. Return `None` if an inner key would be lost."""
    data = _checked_input(cls, fields, is_argument=is_argument)
    has_own_method = cls.model_validate.__module__ != "pydantic.main"
    if has_own_method or not rules.current.keeps_unknown_fields:
        return cls.model_validate(data)
    try:
        return _closed(cls).validate(data, lambda validator, it: validator.validate_python(it))
    except sys.modules["pydantic_core"].ValidationError as error:
        places = unknown_keys(error)
        if is_argument or not places:
            raise
    model = cls.model_validate(data)
    if cls.__pydantic_root_model__ or any(len(it) > 1 or it[0] not in fields for it in places):
        return None
    unknown_fields.keep(model, {name: fields[name] for (name,) in places}, {}, [])
    return model


@functools.lru_cache(maxsize=1024)
def _closed(cls: type) -> ClosedSchema:
    return ClosedSchema(checks.core_schema(cls))


def adapt(cls: Any, stored: Values, *, is_argument: bool) -> Values:
    """Return the values of a model that had other fields, as `changed_models.adapt` does."""

    def validate(name: str, value: Any) -> Any:
        _checked_input(cls, {name: value}, is_argument=is_argument)
        return _field_adapter(cls, name).validate_python((value,))[0]

    return changed_models.adapt(cls, stored, validate)


@functools.lru_cache(maxsize=1024)
def _field_adapter(cls: Any, name: str) -> Any:
    # A model alone would refuse the configuration.
    in_tuple = types.GenericAlias(tuple, (cls.model_fields[name].rebuild_annotation(),))
    return sys.modules["pydantic"].TypeAdapter(in_tuple, config=cls.model_config)


def check(model: Any) -> None:
    """Raise `ValidationError` if a worker would refuse a model as an argument."""
    if checks.is_checked(type(model)):
        checks.check(type(model), {**_fields(model), **(model.__pydantic_extra__ or {})})


def _fields(model: Any) -> Values:
    stored, fields = vars(model), {}
    absent = getattr(sys.modules["pydantic_core"], "MISSING", _MISSING)
    for name, field in type(model).model_fields.items():
        # SQLAlchemy loads a column when it is read.
        value = stored[name] if name in stored else getattr(model, name, _MISSING)
        # The receiver fills in the default.
        is_omitted = value is absent is field.default and rules.current.omits_missing_fields
        if value is not _MISSING and not is_omitted:
            fields[name] = value
    return fields


def _empty(cls: Any) -> Any:
    # A table of SQLModel needs the state that its `__init__` adds, and validates nothing there.
    # `hasattr` would run slow code of pydantic's metaclass for all other models.
    is_table = facets.declared(cls, "_sa_class_manager") is not facets.MISSING
    return cls() if is_table else object.__new__(cls)


def _default(field: Any, values: Values) -> Any:
    if getattr(field, "default_factory_takes_validated_data", False):
        return field.default_factory(dict(values))
    return field.get_default(call_default_factory=True)


def _private(cls: Any, others: Values) -> Values | None:
    """Return the private attributes: those that were sent, and the defaults of the rest."""
    private = {}
    for name, attribute in cls.__private_attributes__.items():
        if name in others:
            private[name] = others[name]
        else:
            factory = attribute.default_factory
            default = attribute.get_default() if factory is None else factory()
            if default is not sys.modules["pydantic_core"].PydanticUndefined:
                private[name] = default
    return private if cls.__private_attributes__ else None


def _checked_input(cls: Any, fields: Values, *, is_argument: bool) -> Any:
    """Return input that is safe to validate. Each field may have its name or its alias."""
    hazards = checks.hazards(cls)
    hazard = hazards.anywhere or (hazards.on_replicas if is_argument else None)
    if hazard is not None:
        message = (
            f"{cls.__qualname__} contains {hazard}, whose validation depends on the host: use "
            "another type, or create the instance in a Python client"
        )
        raise TypeError(message)
    if cls.__pydantic_root_model__ and fields.keys() == {"root"}:
        data = fields["root"]
    else:
        data = _by_alias(cls.model_fields, cls.model_config, fields)
    refuse_huge_numbers(data)
    _effort(cls).count(data, call_budget if is_argument else Budget())
    return data


@functools.lru_cache(maxsize=1024)
def _effort(cls: type) -> Effort:
    return Effort(checks.core_schema(cls))


def _by_alias(declared: Values, config: Values, fields: Values) -> Values:
    """Return the fields under the keys by which pydantic looks for them."""
    if config.get("validate_by_alias") is False:
        return fields
    data: dict[Any, Any] = {}
    for name, value in fields.items():
        alias = getattr(declared.get(name), "validation_alias", None) or name
        alias = getattr(alias, "choices", [alias])[0]
        *outer, last = getattr(alias, "path", [alias])
        place = data
        for key in outer:
            place = place.setdefault(key, {})
        place[last] = value
    return data
