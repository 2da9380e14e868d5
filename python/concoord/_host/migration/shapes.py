"""Tells how pickle stores the instances of a class: by name, by position or by value."""

from __future__ import annotations

import contextlib
import copyreg
import enum
import re
from typing import TYPE_CHECKING, Any, Literal, TypedDict

from concoord._values.kinds import fields_of, is_generated, is_model, is_named_tuple

if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import ModuleType

Form = Literal["ATTRIBUTES", "POSITIONS", "MODEL", "TUPLE", "ENUM", "FLAG"]
"""How pickle stores an instance. The first three are the names of `by_name.Format`."""

_ADDRESS = re.compile(r" at 0x[0-9a-f]+")


class Shape(TypedDict):
    """How the instances of a class are stored."""

    form: Form
    names: list[str]
    """The fields in their order, or the members of an enum."""
    values: list[str]
    """The `repr` of the value of each member of an enum."""


def shape_of(cls: Any) -> Shape | None:
    """Return how the instances of a class are stored, or `None` if the class defines that."""
    if issubclass(cls, enum.Enum):
        # An alias has the name of its member, so each member is listed once.
        values = {it._name_: repr(it._value_) for it in cls.__members__.values()}
        kind: Form = "FLAG" if issubclass(cls, enum.Flag) else "ENUM"
        return Shape(form=kind, names=[*values], values=[*values.values()])
    if has_own_format(cls):
        return None
    return Shape(form=form_of(cls), names=[*(fields_of(cls) or ())], values=[])


def is_same(one: Shape, other: Shape | None) -> bool:
    """Compare two shapes. The `repr` of a member's value may show an address, which is ignored."""
    if other is None or (one["form"], one["names"]) != (other["form"], other["names"]):
        return False
    ours, theirs = ([_ADDRESS.sub("", text) for text in it["values"]] for it in (one, other))
    return ours == theirs


def is_nameless(shape: Shape | None) -> bool:
    """Return whether pickles of this shape lack the names of the fields or members."""
    return shape is not None and shape["form"] not in {"ATTRIBUTES", "MODEL"}


def has_own_format(cls: Any) -> bool:
    """Return whether a class decides how its instances are pickled."""
    return (
        (cls.__reduce_ex__, cls.__reduce__) != (object.__reduce_ex__, object.__reduce__)
        or cls in copyreg.dispatch_table
        or cls.__module__ in {"builtins", "pickle"}
        or issubclass(cls, (type, list, dict))
    )


def form_of(cls: type) -> Form:
    """Return how pickle stores the instances of a class that has no format of its own."""
    if is_named_tuple(cls):
        return "TUPLE"
    if is_model(cls):
        return "MODEL"
    return "POSITIONS" if is_generated(cls, "__getstate__") else "ATTRIBUTES"


def shapes_in(module: ModuleType) -> list[tuple[type, Shape]]:
    """Return the classes of a module that have a shape."""
    shapes = []
    for cls in classes_in(module):
        # A class that can't be examined must not stop the code.
        with contextlib.suppress(Exception):
            if (shape := shape_of(cls)) is not None:
                shapes.append((cls, shape))
    return shapes


def classes_in(module: ModuleType) -> Iterator[type]:
    """Yield the classes that a module defines under their own names, also nested ones."""
    return _classes_in(module, module.__name__, "")


def _classes_in(scope: object, module: str, prefix: str) -> Iterator[type]:
    for name, value in list(vars(scope).items()):
        if not issubclass(type(value), type) or getattr(value, "__module__", None) != module:
            continue
        if value.__qualname__ == f"{prefix}{name}":
            yield value
            yield from _classes_in(value, module, f"{prefix}{name}.")
