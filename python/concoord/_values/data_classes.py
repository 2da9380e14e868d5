"""The adapter for dataclasses, including the dataclasses of pydantic."""

from __future__ import annotations

import dataclasses
import functools
import inspect
from typing import Any

from concoord._base import rules
from concoord._values.adapter import (
    Attribute,
    Default,
    Fields,
    Parts,
    Values,
    add_attribute,
    constant,
    undeclared,
    without_place,
)
from concoord._values.pydantic_models import default_of
from concoord.standin import DATACLASS


def matches(cls: Any) -> bool:
    """Return whether a class is a dataclass."""
    return dataclasses.is_dataclass(cls)


def defaults(cls: Any) -> Fields:
    """Return the fields with their defaults."""
    # In a dataclass of pydantic, the default may be a `pydantic.Field`.
    checked = getattr(cls, "__pydantic_fields__", {})
    return {
        it.name: default_of(checked[it.name]) if it.name in checked else _default(it)
        for it in dataclasses.fields(cls)
    }


def attributes(cls: Any) -> list[Attribute]:
    """Return the fields with their annotations."""
    return [
        Attribute(it.name, it.name, it.type, it.default is None) for it in dataclasses.fields(cls)
    ]


def take_apart(value: Any) -> Parts:
    """Return the fields by which an instance compares, and all other attributes."""
    cls: Any = type(value)
    fields = _compared(cls)
    is_ordered = _is_ordered(cls)
    compared: list[tuple[str, Any]] = []
    others: list[tuple[str, Any]] = []
    for name, is_compared in fields.items():
        # A field may not be set yet.
        if hasattr(value, name):
            (compared if is_compared else others).append((name, getattr(value, name)))
    return Parts(DATACLASS, is_ordered, compared, others + undeclared(value, fields))


@functools.lru_cache(maxsize=1024)
def _compared(cls: type) -> dict[str, bool]:
    """Return for each field whether instances compare by it."""
    return {field.name: field.compare for field in dataclasses.fields(cls)}


@functools.lru_cache(maxsize=1024)
def _is_ordered(cls: type) -> Any:
    return inspect.getattr_static(cls, "__dataclass_params__").order


def build(cls: Any, fields: Values, others: Values, *, is_argument: bool) -> Any:
    """Create an instance, or return `None` if the class lacks a field."""
    own = _compared(cls)
    if not fields.keys() <= own.keys():
        return None
    try:
        instance = object.__new__(cls)
    except TypeError:  # an abstract class, or one with a base written in C
        return None
    if others and without_place(instance, others):
        return None
    for name, value in {**fields, **others}.items():
        if name in own:
            # The `__setattr__` of a frozen class raises an error.
            object.__setattr__(instance, name, value)
        else:
            add_attribute(instance, name, value)
    if len(fields) < len(own) and rules.current.adapts_values:
        for name, default in defaults(cls).items():
            if default and name not in fields and name not in others:
                object.__setattr__(instance, name, default(instance))
    return instance


def _default(field: dataclasses.Field[Any]) -> Default | None:
    factory = field.default_factory
    if factory is not dataclasses.MISSING:
        return lambda _: factory()
    return None if field.default is dataclasses.MISSING else constant(field.default)
