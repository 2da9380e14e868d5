"""Refuses an argument that has a stand-in where an annotation asks for a class.

A stand-in is no instance of that class, and equals none. So `mood == Mood.GLAD` would be false, and
an object would store a value that its model forbids. This check runs after `annotated_classes.py`
has converted all stand-ins that it can.
"""

from __future__ import annotations

import collections.abc
import inspect
import typing
from typing import TYPE_CHECKING, Any

from concoord._values.annotated_classes import choices_of, field_annotations
from concoord._values.kinds import fields_of
from concoord.standin import Record, Row

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

_Part = tuple[Any, list[Any]]
"""A part of an argument, and the annotations of which it must satisfy one."""

_SEQUENCES_AND_SETS = list, tuple, set, frozenset, collections.deque


def refuse(value: Any, annotation: Any, place: str) -> None:
    """Raise `TypeError` if a value contains such a stand-in. `place` describes the parameter."""
    parts: list[_Part] = [(value, [annotation])]
    # The default of a field may refer to its own instance.
    instances: dict[int, Any] = {}
    while parts:
        part, annotations = parts.pop()
        cls: Any = type(part)
        if cls in {Record, Row}:
            _check(part, _all_choices(annotations), place)
        elif fields := fields_of(cls):
            if id(part) not in instances:
                instances[id(part)] = part
                declared = field_annotations(cls)
                parts += [(getattr(part, it, None), [declared.get(it, Any)]) for it in fields]
        elif isinstance(part, collections.abc.Mapping):
            parts += _parts_of_mapping(part, _container_choices(part, annotations))
        elif isinstance(part, _SEQUENCES_AND_SETS):
            parts += _items(part, _container_choices(part, annotations))


def _check(stand_in: Record | Row, choices: list[Any], place: str) -> None:
    classes = [it for choice in choices for it in _classes_of(choice)]
    if any(_accepts(it, stand_in) for it in classes):
        return
    # With only built-in types, the real class would change nothing, as for an `IntEnum` and `int`.
    if wanted := [it.__qualname__ for it in classes if it.__module__ != "builtins"]:
        raise TypeError(
            f"the call is refused, since {place} would get a stand-in for "
            f"{stand_in.__concoord_class__:.200} in place of an instance of {' or '.join(wanted)}: "
            "pass an instance of the cluster's class, or upgrade the cluster to code that imports "
            "your class, with all its fields or members"
        )


def _classes_of(choice: Any) -> list[Any]:
    """Return the classes that an annotation names, or `object` if it is not about a class."""
    origin = typing.get_origin(choice) or choice
    if origin is typing.Literal:
        return [type(it) for it in typing.get_args(choice)]
    if hasattr(origin, "__required_keys__"):
        return [dict]
    is_class = isinstance(origin, type) and origin not in (Any, inspect.Parameter.empty)
    return [origin if is_class and not getattr(origin, "_is_protocol", False) else object]


def _accepts(cls: type, stand_in: Record | Row) -> bool:
    # `isinstance` would run the code of a user's metaclass.
    is_abstract = cls.__module__ == "collections.abc"
    return isinstance(stand_in, cls) if is_abstract else cls in type(stand_in).__mro__


def _all_choices(annotations: Iterable[Any]) -> list[Any]:
    # Without duplicates, since the choices of a recursive alias would double at each level.
    return list({id(it): it for each in annotations for it in choices_of(each)}.values())


def _container_choices(container: Any, annotations: list[Any]) -> list[Any]:
    """Return the choices that a container may satisfy. One of a list also applies to a tuple."""
    is_mapping = isinstance(container, collections.abc.Mapping)

    def fits(cls: type) -> bool:
        is_iterable = cls is not str and cls is not bytes and hasattr(cls, "__iter__")
        is_standard = cls.__module__ in {"builtins", "collections", "collections.abc"}
        return cls is object or (is_iterable and is_standard and (is_mapping or not _maps(cls)))

    return [it for it in _all_choices(annotations) if any(map(fits, _classes_of(it)))]


def _maps(cls: type) -> bool:
    return issubclass(cls, collections.abc.Mapping)


def _argument(choice: Any, position: int) -> Any:
    arguments = typing.get_args(choice) if _classes_of(choice) != [object] else ()
    return arguments[position] if position < len(arguments) else Any


def _parts_of_mapping(mapping: Any, choices: list[Any]) -> Iterator[_Part]:
    typed = [field_annotations(it) for it in choices if hasattr(it, "__required_keys__")]
    generic = [it for it in choices if not hasattr(it, "__required_keys__")]
    of_keys, of_values = ([_argument(it, at) for it in generic] for at in (0, 1))
    for key, value in mapping.items():
        yield key, of_keys
        yield value, of_values + [it.get(key, Any) for it in typed]


def _items(container: Any, choices: list[Any]) -> Iterator[_Part]:
    def is_fixed(choice: Any) -> bool:
        return typing.get_origin(choice) is tuple and ... not in typing.get_args(choice)

    fixed = [it for it in choices if is_fixed(it)]
    of_each = [_argument(it, 0) for it in choices if not is_fixed(it)]
    for position, item in enumerate(container):
        yield item, of_each + [_argument(it, position) for it in fixed]
