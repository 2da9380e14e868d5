"""Describes the classes of hosted code as data, for the time when that code no longer runs.

Pickle stores named tuples and some dataclasses by position, and enums by value. Only the code that
has written such a value knows the names of its parts. So the cluster also stores an *outline* of
each module, among the notes of its code. `by_outline.py` reads objects with the outlines.

The outlines cover the user's imported modules, and the modules of packages that those refer to.
"""

from __future__ import annotations

import copyreg
import enum
import sys
from types import ModuleType
from typing import TYPE_CHECKING, Any, Literal, TypedDict

from concoord._base import code_notes
from concoord._base.index import indexes_of
from concoord._concoord import SOURCE_BYTES_MAX
from concoord._host.code.fingerprint import is_compared, references, with_own_imports
from concoord._host.migration.checks import lacked_by_class
from concoord._host.migration.edits import Earlier
from concoord._host.runtime.determinism import Apart
from concoord._values.kinds import fields_of, is_generated, is_model, is_named_tuple

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._host.code.classes import Classes, HostedClass
    from concoord._host.code.installed import IndexDescription

Form = Literal["ATTRIBUTES", "POSITIONS", "MODEL", "TUPLE", "ENUM", "FLAG"]
"""How pickle stores an instance. The first three are the names of `by_name.Format`."""


class Shape(TypedDict):
    """How the instances of a class are stored."""

    form: Form
    names: list[str]
    """The fields in their order, or the members of an enum."""
    values: list[str]
    """The `repr` of the value of each member of an enum."""


class HostedOutline(TypedDict):
    """What a migration must know about the old version of a hosted class."""

    earlier: dict[str, Any]
    """The fields of `Earlier`, with lists in place of sets."""
    needed: list[str]
    """The attributes that the constructor may set, and for which the class has no value."""
    indexes: dict[str, IndexDescription]


class Outline(TypedDict):
    """The content of one file. Stored data contains it, so its fields must keep their meaning."""

    module: str
    shapes: dict[str, Shape]
    """The classes by their qualified names."""
    hosted: dict[str, HostedOutline]
    """The hosted classes by their full names."""


def renewed(classes: Classes, sources: dict[str, bytes]) -> dict[str, bytes]:
    """Return the stored files of the loaded code, with the outlines of that code.

    Code whose outlines would exceed the limit of its size gets none.
    """
    with Apart():
        outlines = {it.__name__: _of_module(it) for it in _described_modules(classes, sources)}
        for name, hosted in classes.items():
            if not hosted.absent:
                module = name.rpartition(".")[0]
                empty = Outline(module=module, shapes={}, hosted={})
                outlines.setdefault(module, empty)["hosted"][name] = _of_hosted(hosted)
    others = {file: it for file, it in sources.items() if not file.startswith(code_notes.OUTLINES)}
    files = dict(others)
    for module, outline in outlines.items():
        code_notes.write(files, f"{code_notes.OUTLINES}{module.replace('.', '/')}.py", outline)
    size = sum(len(file) + len(text) for file, text in files.items())
    return files if size <= SOURCE_BYTES_MAX else others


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


def _described_modules(classes: Classes, sources: dict[str, bytes]) -> list[ModuleType]:
    loaded = list(sys.modules.values())
    stored = [it for it in loaded if _stored_path(it) in sources]
    own = list(with_own_imports({*classes.modules(), *stored}))
    named = {name for module in own for name in references(module)}
    return [*own, *(sys.modules[it] for it in named if is_compared(it, sys.modules.get(it)))]


def _stored_path(module: object) -> object:
    """Return the path of a module's loader, without running code of a lazy module."""
    if type(module) is not ModuleType:
        return None
    return getattr(vars(module).get("__loader__"), "path", None)


def _of_module(module: ModuleType) -> Outline:
    shapes = {}
    for cls in _classes_in(module, module.__name__, ""):
        try:
            shape = shape_of(cls)
        except Exception:  # noqa: S112 - a class that can't be examined must not stop the code
            continue
        if shape is not None:
            shapes[cls.__qualname__] = shape
    return Outline(module=module.__name__, shapes=shapes, hosted={})


def _classes_in(scope: object, module: str, prefix: str) -> Iterator[type]:
    """Yield the classes that a module or class defines under their own names, also nested ones."""
    for name, value in list(vars(scope).items()):
        is_class = issubclass(type(value), type)
        if is_class and value.__module__ == module and value.__qualname__ == f"{prefix}{name}":
            yield value
            yield from _classes_in(value, module, f"{prefix}{name}.")


def _of_hosted(hosted: HostedClass) -> HostedOutline:
    fields = Earlier.of(hosted)._asdict()
    earlier = {name: sorted(it) if type(it) is set else it for name, it in fields.items()}
    indexes: dict[str, IndexDescription] = {}
    for reader in hosted.key_readers:
        if reader.name in indexes_of(hosted.cls):
            indexes[reader.name] = {
                "attributes": [*reader.index.attributes],
                "unique": reader.is_unique,
            }
            if reader.reference:
                indexes[reader.name]["references"] = reader.reference.parent_class
    needed = sorted(lacked_by_class(hosted.cls))
    return HostedOutline(earlier=earlier, needed=needed, indexes=indexes)
