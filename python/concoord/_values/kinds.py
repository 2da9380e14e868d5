"""Finds the adapter for a class. One class may be of several kinds, so the orders are fixed."""

from __future__ import annotations

import functools
from typing import Any

from concoord._values import (
    attrs_classes,
    data_classes,
    enums,
    field_types,
    named_tuples,
    pydantic_models,
)
from concoord._values.adapter import (
    PLAIN,
    Adapter,
    Attribute,
    Fields,
)

LIBRARIES = {"dataclasses", "attr._make", "pydantic.main", "pydantic.root_model"}
"""The modules that give these classes a `__getstate__` and a `__setstate__`."""


is_model, is_named_tuple = pydantic_models.matches, named_tuples.matches

_WITH_ATTRIBUTES: list[Adapter] = [data_classes, pydantic_models, attrs_classes]


@functools.lru_cache(maxsize=1024)
def adapter_of(cls: type) -> Adapter | None:
    """Return the adapter that sends the instances of a class, if they can be sent."""
    # The attributes of a list, for example, are not all that it contains.
    with_attributes = [] if issubclass(cls, PLAIN) else _WITH_ATTRIBUTES
    adapters: list[Adapter] = [enums, named_tuples, *with_attributes, field_types]
    return next((adapter for adapter in adapters if adapter.matches(cls)), None)


@functools.cache
def fields_of(cls: Any) -> Fields | None:
    """Return the fields of a class, or `None` if it is of no kind that declares fields."""
    adapters = named_tuples, pydantic_models, data_classes, attrs_classes
    return next((adapter.defaults(cls) for adapter in adapters if adapter.matches(cls)), None)


def has_default_value(instance: Any, name: str) -> bool:
    """Return whether a field has the value that an instance without it would get."""
    cls: Any = type(instance)
    default = (fields_of(cls) or {}).get(name)
    try:
        return default is not None and bool(getattr(instance, name) == default(instance))
    except MemoryError:
        raise
    except Exception:
        return False


def attributes_of(cls: type) -> list[Attribute] | None:
    """Return the same with their annotations. A model has none: pydantic checks those itself."""
    adapters = data_classes, attrs_classes, named_tuples
    return next((adapter.attributes(cls) for adapter in adapters if adapter.matches(cls)), None)


def check_argument(value: Any) -> None:
    """Raise what a worker raises for this part of an argument, if it is an invalid model."""
    if pydantic_models.matches(type(value)):
        pydantic_models.check(value)
    elif attrs_classes.matches(type(value)):
        attrs_classes.check(value)


def is_generated(cls: type, method: str) -> bool:
    """Return whether a class has this method from one of the `LIBRARIES`."""
    return getattr(getattr(cls, method, None), "__module__", None) in LIBRARIES


def is_hashed_by_fields(cls: Any) -> bool:
    """Return whether the objects of a class have a hash that is not their address."""
    return cls.__hash__ not in {None, object.__hash__}
