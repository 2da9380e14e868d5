"""Serialization of user-defined dataclasses, models, named tuples, enums and exceptions.

An instance is encoded as the name of its class and the values of its attributes. The receiver looks
for the class among the modules that it has imported: a name from the network never imports
anything. A worker looks only among the modules that its hosted modules have imported. The instance
is created without `__init__`, `__reduce__` or `__setstate__`. A program that lacks the class gets a
stand-in (`standin.py`).

`_models` has the part for pydantic and attrs, whose validators may run. Release 2.0 lacks it, and
so does a worker of cluster version 1.
"""

from __future__ import annotations

import builtins
import contextlib
import contextvars
import dataclasses
import datetime
import decimal
import enum
import functools
import importlib
import inspect
import sys
import uuid
from typing import TYPE_CHECKING, Any, cast

from concoord import exception
from concoord._block import Placeholder
from concoord._host import rules
from concoord._host.fields import is_model, is_named_tuple
from concoord._interface import main_module, module_name
from concoord._models import attrs_classes, errors, field_types, generics, pydantic_models
from concoord.exception import RemoteError
from concoord.standin import DATACLASS, ENUM, NAMED_TUPLE, VALUE_ENUM, Origin, Record, Row

if TYPE_CHECKING:
    from collections.abc import Container, Iterator

    from concoord._models import Attributes, Values

    Parts = tuple[int, bool, bool, str, str, Attributes, Attributes]

_PLAIN = (int, str, float, bytes, tuple, list, dict, set, frozenset)

_EXACT = frozenset({
    *_PLAIN, type(None), bool, complex, bytearray, memoryview, datetime.datetime, datetime.date,
    datetime.time, datetime.timedelta, decimal.Decimal, uuid.UUID, Record, Row,
})  # fmt: skip
"""The classes whose own instances have an encoding, unlike those of their subclasses."""

_STANDARD = {("queue", "Empty"), ("queue", "Full"), ("threading", "BrokenBarrierError")}
"""Exceptions of the standard library that built-in objects raise."""

_modules: Container[str] | None = None

_misfits: contextvars.ContextVar[list[Record | Row]] = contextvars.ContextVar("misfits")


@contextlib.contextmanager
def misfits() -> Iterator[list[Record | Row]]:
    """Collect the stand-ins that a block creates although their class is imported."""
    before = _misfits.set([])
    try:
        yield _misfits.get()
    finally:
        _misfits.reset(before)


def find_only_in(modules: Container[str]) -> None:
    """From now on, look for classes in these modules only."""
    global _modules
    _modules = modules


def can_encode(cls: type) -> bool:
    """Return whether instances of exactly this class have an encoding, if their parts have one."""
    if cls in _EXACT or issubclass(cls, (enum.Enum, BaseException)) or is_named_tuple(cls):
        return True
    has_fields = dataclasses.is_dataclass(cls) or is_model(cls) or attrs_classes.is_attrs(cls)
    return (has_fields and not issubclass(cls, _PLAIN)) or field_types.plain_type(cls) is not None


def can_encode_subclass(cls: type) -> bool:
    """Return whether this class has an encoding, or any imported class that counts as one."""
    subclasses: list[type] = type.__subclasses__(cls)
    is_base = any(issubclass(each, cls) for each in _EXACT)
    return is_base or can_encode(cls) or any(map(can_encode_subclass, subclasses))


def serialize(value: Any) -> Parts | None:
    """Return the parts of a dataclass, model, named tuple or enum member, and otherwise `None`.

    The parts are: kind, hashable, ordered, module, class name, compared attributes, other
    attributes.
    """
    cls = type(value)
    if cls is Placeholder:
        value._refuse()  # noqa: SLF001 - of this package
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
    return _serialize_model(value) if rules.current.knows_models and can_encode(cls) else None


def deserialize(
    kind: int,
    hashable: bool,
    ordered: bool,
    module: str,
    name: str,
    fields: Attributes,
    others: Attributes,
    is_argument: bool = False,
) -> Any:
    """Create an instance of the class, or a stand-in if the class is missing or has changed."""
    cls = field_types.standard_class(module, name) or _find(module, name)
    if cls is None:
        instance = None
    elif kind != DATACLASS or dataclasses.is_dataclass(cls):
        instance = _instance(cls, kind, dict(fields), dict(others))
    else:
        instance = _model(cls, dict(fields), dict(others), is_argument=is_argument)
    if instance is not None:
        return instance
    origin = Origin(kind, hashable, ordered, module, name)
    named = dict(fields)
    stand_in = Row(origin, named) if kind == NAMED_TUPLE else Record(origin, named, dict(others))
    if cls is not None:
        _misfits.get([]).append(stand_in)
    return stand_in


def check_argument(value: Any) -> None:
    """Raise what a worker raises for this part of an argument, if it is an invalid model."""
    cls: Any = type(value)
    if is_model(cls):
        pydantic_models.check(value)
    elif attrs_classes.is_attrs(cls):
        attrs_classes.check(value)


def serialize_exception(
    error: BaseException,
) -> tuple[str, str, tuple[Any, ...], list[str], Attributes]:
    """Return module and name of the class, arguments, names of built-in bases, and attributes."""
    if isinstance(error, RemoteError):
        return error._parts()  # noqa: SLF001 - of this package
    cls = type(error)
    if errors.is_validation_error(error) and rules.current.knows_models:
        message, attributes = errors.parts(error)
        return *errors.NAME, message, [ValueError.__name__], attributes
    # `args` of an `OSError` lacks the file name.
    args = error.args
    if isinstance(error, OSError):
        args = cast("tuple[Any, ...]", OSError.__reduce__(error)[1])
    bases: list[type] = []
    for base in cls.__mro__:
        if base.__module__ == "builtins" and issubclass(base, Exception) and base is not Exception:
            bases += [] if any(issubclass(each, base) for each in bases) else [base]
    names = [] if cls in bases else [base.__name__ for base in bases]
    slots = [] if not rules.current.knows_models else attrs_classes.slots(error)
    return module_name(cls), cls.__qualname__, args, names, [*vars(error).items(), *slots]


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
    elif (module, name) == errors.NAME and rules.current.knows_models:
        if (invalid := errors.create(args, dict(attributes))) is not None:
            return invalid
    elif (module, name) in _STANDARD:
        instance = _create_exception(getattr(importlib.import_module(module), name), args)
    elif (cls := _find(module, name)) is not None and issubclass(cls, Exception):
        instance = _without_init(cls, args)
    if instance is None:
        return RemoteError._of(module, name, args, traceback, tuple(bases), dict(attributes))  # noqa: SLF001
    for attribute, value in attributes:
        if attrs_classes.is_field(type(instance), attribute) and rules.current.knows_models:
            object.__setattr__(instance, attribute, value)
        else:
            _add(instance, attribute, value)
    return instance


def _serialize_model(value: Any) -> Parts:
    """Return the parts of a pydantic model, an attrs class, or a type for the fields of models."""
    cls, ordered = type(value), False
    if is_model(cls):
        fields, others = pydantic_models.parts(value)
    elif attrs_classes.is_attrs(cls):
        fields, others = attrs_classes.parts(value)
        declared = {attrs_classes.CACHED_HASH, *dict(fields + others)}
        others, ordered = _undeclared(value, declared) + others, attrs_classes.is_ordered(cls)
    else:
        fields, others = [(field_types.ROOT, field_types.root(value))], []
    named = generics.origin(cls)
    name = field_types.standard_module(cls) or module_name(named), named.__qualname__
    return DATACLASS, cls.__hash__ is not None, ordered, *name, fields, others


def _model(cls: type, fields: Values, others: Values, *, is_argument: bool) -> Any:
    """Create what `_serialize_model` has taken apart. Return `None` if the class does not fit."""
    if not rules.current.knows_models or not can_encode(cls) or inspect.isabstract(cls):
        return None
    try:
        if is_model(cls):
            if generics.ARGUMENTS in others:
                cls = generics.apply(cls, others[generics.ARGUMENTS], _find_argument)
            return pydantic_models.create(cls, fields, others, is_argument=is_argument)
        if attrs_classes.is_attrs(cls) and not issubclass(cls, BaseException):
            instance = attrs_classes.create(cls, fields, others, is_argument=is_argument)
            for name, value in others.items() if instance is not None else ():
                _add(instance, name, value)
            return instance
        plain = field_types.plain_type(cls)
        return None if plain is None else field_types.create(cls, plain, fields)
    except Exception as error:
        if is_argument or isinstance(error, (ValueError, TypeError, MemoryError)):
            raise
        # A validator may raise anything. For a `ValueError`, a client gets an `Unreadable`.
        raise ValueError(repr(error)) from error


def _find_argument(module: str, name: str) -> type | None:
    found = _find(module, name)
    return found if found is not None and can_encode(found) else None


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
    # The `__setattr__` of a frozen class raises an error. Release 2.0 calls it.
    (setattr if not rules.current.knows_models else BaseException.__setattr__)(
        instance, "args", args
    )
    return instance


def _fields(value: Any) -> tuple[Attributes, Attributes]:
    """Return the fields by which a dataclass compares, and all other attributes."""
    fields = {field.name: field for field in dataclasses.fields(value)}
    # A field may not be set yet.
    present = {name: getattr(value, name) for name in fields if hasattr(value, name)}
    compared = [(name, each) for name, each in present.items() if fields[name].compare]
    others = [(name, each) for name, each in present.items() if not fields[name].compare]
    return compared, others + _undeclared(value, fields)


def _undeclared(value: Any, fields: Container[str]) -> Attributes:
    """Return the attributes that are neither fields nor cached properties."""
    return [
        (name, each)
        for name, each in getattr(value, "__dict__", {}).items()
        if name not in fields
        and not isinstance(
            inspect.getattr_static(type(value), name, None), functools.cached_property
        )
    ]


def _add(instance: Any, name: str, value: Any) -> None:
    """Set an attribute, unless it would hide a method or a property of the class."""
    defined = inspect.getattr_static(type(instance), name, None)
    if hasattr(instance, "__dict__") and not hasattr(type(defined), "__get__"):
        vars(instance)[name] = value
