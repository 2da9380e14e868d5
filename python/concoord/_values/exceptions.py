"""Takes exceptions apart, and creates them."""

from __future__ import annotations

import builtins
import importlib
from typing import Any, cast

from concoord import exception
from concoord._base import rules
from concoord._base.interface import module_name
from concoord._values import (
    attrs_classes,
    errors,
    former_names,
    partly_run,
)
from concoord._values.adapter import (
    Attributes,
    add_attribute,
)
from concoord._values.instances import find_by_any
from concoord.exception import RemoteError

_STANDARD = {("queue", "Empty"), ("queue", "Full"), ("threading", "BrokenBarrierError")}
"""Exceptions of the standard library that built-in objects raise."""


def serialize_exception(
    error: BaseException,
) -> tuple[str, str, tuple[Any, ...], list[str], Attributes]:
    """Return module and name of the class, arguments, names of built-in bases, and attributes."""
    if isinstance(error, RemoteError):
        return error._parts()  # noqa: SLF001 - of this package
    cls = partly_run.original_class(error)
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
    slots = attrs_classes.slots(error) if rules.current.knows_models else []
    attributes = [*vars(error).items(), *slots, *former_names.attributes(cls)]
    return module_name(cls), cls.__qualname__, args, names, attributes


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
    sent_names = []
    if rules.current.revives_stand_ins:
        sent_names = former_names.sent_in(dict(attributes).get(former_names.ATTRIBUTE))
        attributes = [it for it in attributes if it[0] != former_names.ATTRIBUTE]
    if module == "builtins":
        instance = _create_exception(vars(builtins).get(name), args)
    elif module == exception.__name__:
        instance = _create_exception(vars(exception).get(name), args)
    elif (module, name) == errors.NAME and rules.current.knows_models:
        if (invalid := errors.create(args, dict(attributes))) is not None:
            return invalid
    elif (module, name) in _STANDARD:
        instance = _create_exception(getattr(importlib.import_module(module), name), args)
    elif (cls := find_by_any(module, name, sent_names)) is not None and issubclass(cls, Exception):
        instance = _without_init(cls, args)
    if instance is None:
        return RemoteError._of(module, name, args, traceback, tuple(bases), dict(attributes))  # noqa: SLF001
    for attribute, value in attributes:
        if attrs_classes.is_field(type(instance), attribute) and rules.current.knows_models:
            object.__setattr__(instance, attribute, value)
        else:
            add_attribute(instance, attribute, value)
    is_marked = vars(instance).get(partly_run.ATTRIBUTE) is True and rules.current.marks_partly_run
    return partly_run.marked(instance) if is_marked else instance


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
    assign = BaseException.__setattr__ if rules.current.knows_models else setattr
    assign(instance, "args", args)
    return instance
