"""Serialization of user-defined dataclasses, named tuples, enums and exceptions.

An instance is encoded as the name of its class and the values of its attributes. The receiver looks
for the class among the modules that it has imported: a name from the network never imports
anything. A worker looks only among the modules that its hosted modules have imported. The instance
is created without `__init__`, `__reduce__` or `__setstate__`. A program that lacks the class gets a
stand-in (`standin.py`).
"""

from __future__ import annotations

import builtins
import dataclasses
import enum
import functools
import importlib
import inspect
import sys
from typing import TYPE_CHECKING, Any, cast

from concoord import exception
from concoord._interface import main_module, module_name
from concoord.exception import RemoteError
from concoord.standin import DATACLASS, ENUM, NAMED_TUPLE, VALUE_ENUM, Origin, Record, Row

if TYPE_CHECKING:
    from collections.abc import Container

Attributes = list[tuple[str, Any]]

_PLAIN = (int, str, float, bytes, tuple, list, dict, set, frozenset)

_STANDARD = {("queue", "Empty"), ("queue", "Full"), ("threading", "BrokenBarrierError")}
"""Exceptions of the standard library that built-in objects raise."""

_modules: Container[str] | None = None


def find_only_in(modules: Container[str]) -> None:
    """From now on, look for classes in these modules only."""
    global _modules
    _modules = modules


def serialize(value: Any) -> tuple[int, bool, bool, str, str, Attributes, Attributes] | None:
    """Return the parts of a dataclass, named tuple or enum member. Return `None` for other objects.

    The parts are: kind, hashable, ordered, module, class name, compared attributes, other
    attributes.
    """
    cls = type(value)
    if cls is Record:
        _, (origin, fields, others) = value.__reduce__()
        return (*cast("Origin", origin), list(fields.items()), list(others.items()))
    if cls is Row:
        return (*cast("Origin", value.__concoord_origin__), list(value._asdict().items()), [])
    name = module_name(cls), cls.__qualname__
    if isinstance(value, enum.Enum):
        equals = type(value.value) in _PLAIN and isinstance(value, type(value.value))
        fields = [("name", value.name or ""), ("value", value.value)]
        return (VALUE_ENUM if equals else ENUM, True, False, *name, fields, [])
    if isinstance(value, tuple) and isinstance(getattr(cls, "_fields", None), tuple):
        fields = list(zip(cls._fields, value, strict=True))
        return (NAMED_TUPLE, True, True, *name, fields, [])
    if dataclasses.is_dataclass(cls) and not isinstance(value, _PLAIN):
        ordered = inspect.getattr_static(cls, "__dataclass_params__").order
        return (DATACLASS, cls.__hash__ is not None, ordered, *name, *_fields(value))
    return None


def deserialize(
    kind: int,
    hashable: bool,
    ordered: bool,
    module: str,
    name: str,
    fields: Attributes,
    others: Attributes,
) -> Any:
    """Create an instance of the class, or a stand-in if the class is missing or has changed."""
    cls = _find(module, name)
    instance = None if cls is None else _instance(cls, kind, dict(fields), dict(others))
    if instance is not None:
        return instance
    origin = Origin(kind, hashable, ordered, module, name)
    if kind == NAMED_TUPLE:
        return Row(origin, dict(fields))
    return Record(origin, dict(fields), dict(others))


def serialize_exception(
    error: BaseException,
) -> tuple[str, str, tuple[Any, ...], list[str], Attributes]:
    """Return module and name of the class, arguments, names of built-in bases, and attributes."""
    if isinstance(error, RemoteError):
        return error._parts()  # noqa: SLF001 - of this package
    cls = type(error)
    # `args` of an `OSError` lacks the file name.
    args = error.args
    if isinstance(error, OSError):
        args = cast("tuple[Any, ...]", OSError.__reduce__(error)[1])
    bases: list[type] = []
    for base in cls.__mro__:
        if base.__module__ == "builtins" and issubclass(base, Exception) and base is not Exception:
            bases += [] if any(issubclass(each, base) for each in bases) else [base]
    names = [] if cls in bases else [base.__name__ for base in bases]
    return module_name(cls), cls.__qualname__, args, names, list(vars(error).items())


def deserialize_exception(
    module: str,
    name: str,
    args: tuple[Any, ...],
    bases: list[str],
    attributes: Attributes,
    traceback: str,
) -> BaseException:
    """Create the exception, or a `RemoteError` if its class is not imported."""
    instance: BaseException | None = None
    if module == "builtins":
        instance = _create_exception(vars(builtins).get(name), args)
    elif module == exception.__name__:
        instance = _create_exception(vars(exception).get(name), args)
    elif (module, name) in _STANDARD:
        instance = _create_exception(getattr(importlib.import_module(module), name), args)
    elif (cls := _find(module, name)) is not None and issubclass(cls, Exception):
        instance = _without_init(cls, args)
    if instance is None:
        return RemoteError._of(module, name, args, traceback, tuple(bases), dict(attributes))  # noqa: SLF001
    for attribute, value in attributes:
        _add(instance, attribute, value)
    return instance


def _find(module: str, name: str) -> type | None:
    """Return an imported class by its name, without running any code."""
    if _modules is not None and module not in _modules:
        return None
    found: Any = sys.modules.get("__main__" if module == main_module() else module)
    for part in name.split("."):
        # Not `getattr`: a module's `__getattr__` may import other modules.
        found = getattr(found, "__dict__", {}).get(part)
        if not issubclass(type(found), type):
            return None
    # Only under its own name, not the name of another module that imported it.
    is_original = (module_name(found), found.__qualname__) == (module, name)
    return found if is_original else None


def _instance(cls: type, kind: int, fields: dict[str, Any], others: dict[str, Any]) -> Any:
    """Create an instance. Return `None` if the class has another kind or other fields."""
    if kind == NAMED_TUPLE:
        fits = issubclass(cls, tuple) and getattr(cls, "_fields", None) == tuple(fields)
        return tuple.__new__(cls, fields.values()) if fits else None
    if kind in {ENUM, VALUE_ENUM}:
        if not issubclass(cls, enum.Enum):
            return None
        member = cls.__members__.get(fields.get("name", ""))
        if member is None and issubclass(cls, enum.Flag) and type(fields.get("value")) is int:
            # A combination of members has no name.
            return _flag(cls, fields["value"])
        return member
    if not dataclasses.is_dataclass(cls) or issubclass(cls, _PLAIN):
        return None
    own = {field.name for field in dataclasses.fields(cls)}
    if not fields.keys() <= own:
        return None
    try:
        instance = object.__new__(cls)
    except TypeError:  # an abstract class, or one with a base written in C
        return None
    for name, value in {**fields, **others}.items():
        if name in own:
            # The `__setattr__` of a frozen class raises an error.
            object.__setattr__(instance, name, value)
        else:
            _add(instance, name, value)
    return instance


def _flag(cls: type[enum.Flag], value: int) -> enum.Flag | None:
    try:
        return cls(value)
    except ValueError:
        return None


def _create_exception(cls: Any, args: tuple[Any, ...]) -> BaseException | None:
    """Create a built-in exception or one of ConCoord. Refuse those that would end the program."""
    if not isinstance(cls, type) or not issubclass(cls, Exception):
        return None
    try:
        return cls(*args)
    except Exception:
        return None


def _without_init(cls: type[Exception], args: tuple[Any, ...]) -> BaseException | None:
    """Create an exception without the `__init__` of its class, which may take other arguments."""
    base = next(each for each in cls.__mro__ if each.__module__ == "builtins")
    try:
        instance: BaseException = base.__new__(cls, *args)
        base.__init__(instance, *args)  # type: ignore[misc]
    except Exception:
        return None
    instance.args = args
    return instance


def _fields(value: Any) -> tuple[Attributes, Attributes]:
    """Return the fields by which a dataclass compares, and all other attributes."""
    fields = {field.name: field for field in dataclasses.fields(value)}
    # A field may not be set yet.
    present = {name: getattr(value, name) for name in fields if hasattr(value, name)}
    compared = [(name, each) for name, each in present.items() if fields[name].compare]
    others = [(name, each) for name, each in present.items() if not fields[name].compare]
    for name, each in getattr(value, "__dict__", {}).items():
        defined = inspect.getattr_static(type(value), name, None)
        if name not in fields and not isinstance(defined, functools.cached_property):
            others.append((name, each))
    return compared, others


def _add(instance: Any, name: str, value: Any) -> None:
    """Set an attribute, unless it would hide a method or a property of the class."""
    defined = inspect.getattr_static(type(instance), name, None)
    if hasattr(instance, "__dict__") and not hasattr(type(defined), "__get__"):
        vars(instance)[name] = value
