"""The declared fields of dataclasses, named tuples, attrs classes and pydantic models.

This module imports neither attrs nor pydantic.
"""

from __future__ import annotations

import dataclasses
import functools
import sys
from collections.abc import Callable
from typing import Any

Default = Callable[[Any], Any]
"""Computes the default of a field for an instance. A named tuple passes `None`."""

Fields = dict[str, Default | None]
"""The names of fields in their order. Those without a default have `None`."""

LIBRARIES = {"dataclasses", "attr._make", "pydantic.main", "pydantic.root_model"}
"""The modules that give these classes a `__getstate__` and a `__setstate__`."""


@functools.cache
def fields_of(cls: Any) -> Fields | None:
    """Return the fields of a class, or `None` if it is of no kind that declares fields."""
    if is_named_tuple(cls):
        defaults = getattr(cls, "_field_defaults", {})
        return {
            name: _constant(defaults[name]) if name in defaults else None for name in cls._fields
        }
    if is_model(cls):
        return {name: _of_pydantic(field) for name, field in cls.model_fields.items()}
    if dataclasses.is_dataclass(cls):
        # In a dataclass of pydantic, the default may be a `pydantic.Field`.
        checked = getattr(cls, "__pydantic_fields__", {})
        return {
            field.name: _of_pydantic(checked[field.name])
            if field.name in checked
            else _of_dataclass(field)
            for field in dataclasses.fields(cls)
        }
    if hasattr(cls, "__attrs_attrs__"):
        return {field.name: _of_attrs(field) for field in cls.__attrs_attrs__}
    return None


def is_named_tuple(cls: type) -> bool:
    """Return whether a class is a named tuple."""
    return issubclass(cls, tuple) and isinstance(getattr(cls, "_fields", None), tuple)


def is_model(cls: type) -> bool:
    """Return whether a class is a model of pydantic 2."""
    base = getattr(sys.modules.get("pydantic.main"), "BaseModel", None)
    return base in cls.__mro__ and hasattr(base, "model_dump")


def is_generated(cls: type, method: str) -> bool:
    """Return whether a class has this method from one of the `LIBRARIES`."""
    return getattr(getattr(cls, method, None), "__module__", None) in LIBRARIES


def is_hashed_by_fields(cls: Any) -> bool:
    """Return whether the objects of a class have a hash that is not their address."""
    return cls.__hash__ not in {None, object.__hash__}


def _constant(value: Any) -> Default:
    return lambda _: value


def _of_dataclass(field: dataclasses.Field[Any]) -> Default | None:
    factory = field.default_factory
    if factory is not dataclasses.MISSING:
        return lambda _: factory()
    return None if field.default is dataclasses.MISSING else _constant(field.default)


def _of_pydantic(field: Any) -> Default | None:
    if field.is_required():
        return None
    if getattr(field, "default_factory_takes_validated_data", False):
        return lambda instance: field.default_factory(dict(getattr(instance, "__dict__", {})))
    return lambda _: field.get_default(call_default_factory=True)


def _of_attrs(field: Any) -> Default | None:
    attr, default = sys.modules["attr"], field.default
    if default is attr.NOTHING:
        return None

    def compute(instance: Any) -> Any:
        value = default
        if isinstance(default, attr.Factory):
            value = default.factory(instance) if default.takes_self else default.factory()
        # An `attrs.Converter` wraps a function that may need the instance and the field.
        converter = field.converter
        wanted = {"takes_self": instance, "takes_field": field}
        extra = [each for flag, each in wanted.items() if getattr(converter, flag, False)]
        return getattr(converter, "converter", converter)(value, *extra) if converter else value

    return compute
