"""The adapter for attrs classes."""

from __future__ import annotations

import sys
from typing import Any

from concoord._values import unknown_fields
from concoord._values.adapter import (
    BUILT,
    Attribute,
    Attributes,
    Default,
    Fields,
    Parts,
    Values,
    add_attribute,
    undeclared,
    without_place,
)
from concoord.standin import DATACLASS

CACHED_HASH = "_attrs_cached_hash"


def matches(cls: Any) -> bool:
    """Return whether attrs has defined the fields of a class."""
    return hasattr(cls, "__attrs_attrs__")


def defaults(cls: Any) -> Fields:
    """Return the fields with their defaults."""
    return {field.name: _default(field) for field in cls.__attrs_attrs__}


def attributes(cls: Any) -> list[Attribute]:
    """Return the fields with their annotations."""
    return [
        Attribute(it.name, getattr(it, "alias", it.name), it.type or Any, it.default is None)
        for it in cls.__attrs_attrs__
    ]


def _is_ordered(cls: Any) -> bool:
    """Return whether `<` orders instances as tuples of their compared fields."""
    code = getattr(cls.__lt__, "__code__", None)
    if code is None or code.co_filename != sys.modules["attr._make"].__file__:
        return False
    compared = [field for field in cls.__attrs_attrs__ if field.eq]
    # Fields that `<` ignores may come last, where they only break ties.
    flags = [field.order for field in compared]
    return flags == sorted(flags, reverse=True) and not any(it.order_key for it in compared)


def take_apart(value: Any) -> Parts:
    """Return the fields by which an instance compares, and all other attributes."""
    compared: Attributes = []
    others: Attributes = []
    for field in type(value).__attrs_attrs__:
        if hasattr(value, field.name):
            (compared if field.eq else others).append((field.name, getattr(value, field.name)))
    further = undeclared(value, {CACHED_HASH, BUILT, *dict(compared + others)})
    return Parts(DATACLASS, _is_ordered(type(value)), compared, [*further, *others, (BUILT, [])])


def slots(error: BaseException) -> Attributes:
    """Return the fields of an exception that are not in its `__dict__`."""
    names = [field.name for field in getattr(type(error), "__attrs_attrs__", ())]
    return [
        (it, getattr(error, it)) for it in names if it not in vars(error) and hasattr(error, it)
    ]


def is_field(cls: type, name: str) -> bool:
    """Return whether attrs has defined a field of that name."""
    return any(field.name == name for field in getattr(cls, "__attrs_attrs__", ()))


def build(cls: Any, fields: Values, others: Values, *, is_argument: bool) -> Any:
    """Create an instance, or return `None` if the class has other fields."""
    if issubclass(cls, BaseException):
        return None
    instance = _with_fields(cls, fields, others, is_argument=is_argument)
    if instance is None:
        return None
    if others and (lost := without_place(instance, others)):
        return unknown_fields.refuse(cls, lost[0]) if is_argument else None
    for name, value in others.items():
        add_attribute(instance, name, value)
    return instance


def _with_fields(cls: Any, fields: Values, others: Values, *, is_argument: bool) -> Any:
    """Create it with its fields, and remove these from `others`."""
    declared = {field.name: field for field in cls.__attrs_attrs__}
    values = {**fields, **{name: others.pop(name) for name in declared if name in others}}
    if others.pop(BUILT, None) is None:
        return _from_input(cls, declared, values)
    missing = [name for name in declared if name not in values]
    required = [
        name for name in missing if declared[name].init and _default(declared[name]) is None
    ]
    unknown = [name for name in values if name not in declared]
    if required or unknown:
        if not is_argument:
            return None
        problem = f"needs the field {required[0]!r}" if required else f"lacks {unknown[0]!r:.200}"
        message = f"the class {cls.__qualname__} of the replica {problem}"
        raise TypeError(message)
    instance = object.__new__(cls)
    # The `__setattr__` of the class may convert the value, or refuse it.
    for name, value in values.items():
        object.__setattr__(instance, name, value)
    for name in missing:
        if (default := _default(declared[name])) is not None:
            object.__setattr__(instance, name, default(instance))
    if CACHED_HASH in getattr(getattr(cls.__hash__, "__code__", None), "co_names", ()):
        object.__setattr__(instance, CACHED_HASH, None)
    others.pop(CACHED_HASH, None)
    if is_argument:
        check(instance)
    return instance


def check(instance: Any) -> None:
    """Run the validators of an instance. Those of attrs only raise, and change no value."""
    for field in type(instance).__attrs_attrs__:
        if field.validator is not None and hasattr(instance, field.name):
            field.validator(instance, field, getattr(instance, field.name))


def _from_input(cls: Any, declared: Values, values: Values) -> Any:
    """Run the `__init__` that attrs has written, with its converters and validators."""
    arguments = {}
    for name, value in values.items():
        if name not in declared:
            arguments[name] = value
        elif declared[name].init:
            arguments[getattr(declared[name], "alias", None) or name.lstrip("_")] = value
    instance = object.__new__(cls)
    vars(cls).get("__attrs_init__", cls.__init__)(instance, **arguments)
    return instance


def _default(field: Any) -> Default | None:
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
