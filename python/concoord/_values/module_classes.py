"""Chooses the classes to host if a user names a whole module. All commands follow this rule."""

from __future__ import annotations

import inspect
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING, TypeGuard, is_typeddict

from concoord._base.argument_types import check_type
from concoord._base.index import Index
from concoord._base.interface import ATOMIC, ATOMIC_CLASS
from concoord._values.kinds import adapter_of

if TYPE_CHECKING:
    from collections.abc import Iterable


def classes_in(given: Iterable[type | ModuleType]) -> list[type]:
    """Return the given classes, and the classes to host from the given modules, each once."""
    classes = []
    for each in given:
        if isinstance(each, ModuleType):
            classes += classes_of(each)
        else:
            check_type("each of classes", each, type, "a class")
            classes.append(each)
    return list(dict.fromkeys(classes))


def classes_of(module: ModuleType) -> list[type]:
    """Return the classes in a module's `__all__`, or else the public classes that it defines.

    Exceptions, abstract classes and protocols are left out. So are classes of values, unless they
    use `concoord.atomic` or declare an index. Raise `ValueError` if no class remains.
    """
    if hasattr(module, "__all__"):
        offered = [getattr(module, name, None) for name in module.__all__]
    else:
        public = [it for name, it in vars(module).items() if not name.startswith("_")]
        offered = [it for it in public if _is_class(it) and it.__module__ == module.__name__]
    classes = [it for it in offered if _is_class(it) and _has_objects(it)]
    if not classes:
        message = (
            f"module {module.__name__!r} has no class to host: name a class, or list it in "
            "__all__. A dataclass or another class of values is hosted only by its own name"
        )
        raise ValueError(message)
    return list(dict.fromkeys(classes))


def _has_objects(cls: type) -> bool:
    is_model = adapter_of(cls) is not None and not _is_marked_as_hosted(cls)
    is_value = is_model or is_typeddict(cls) or issubclass(cls, BaseException)
    is_interface = inspect.isabstract(cls) or getattr(cls, "_is_protocol", False)
    return not is_value and not is_interface


def _is_marked_as_hosted(cls: type) -> bool:
    members = [it for base in cls.__mro__ for it in vars(base).values()]
    return (
        any(ATOMIC_CLASS in vars(base) for base in cls.__mro__)
        or any(type(it) is FunctionType and hasattr(it, ATOMIC) for it in members)
        or any(type(it) is Index for it in members)
    )


def _is_class(value: object) -> TypeGuard[type]:
    # Not `isinstance`, which would run the code of lazy objects.
    return issubclass(type(value), type)
