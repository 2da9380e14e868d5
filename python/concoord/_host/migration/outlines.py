"""Describes the classes of hosted code as data, for the time when that code no longer runs.

Pickle stores named tuples and some dataclasses by position, and enums by value. Only the code that
has written such a value knows the names of its parts. So the cluster also stores an *outline* of
each module, among the notes of its code. `by_outline.py` reads objects with the outlines.

These outlines cover the user's imported modules, and the modules of packages that those refer to.
SQL reads them, too. `package_outlines.py` covers all imported modules of packages.
"""

from __future__ import annotations

import sys
from types import ModuleType
from typing import TYPE_CHECKING, Any, NotRequired, TypedDict

from concoord._base import code_notes
from concoord._base.index import indexes_of
from concoord._concoord import SOURCE_BYTES_MAX
from concoord._host.code.fingerprint import is_compared, references, with_own_imports
from concoord._host.migration import package_outlines
from concoord._host.migration.checks import lacked_by_class
from concoord._host.migration.declarations import Declarations, Declared
from concoord._host.migration.edits import Earlier
from concoord._host.migration.shapes import Shape, classes_in, has_own_format, shapes_in
from concoord._host.runtime import class_defaults
from concoord._host.runtime.determinism import Apart

if TYPE_CHECKING:
    from concoord._host.code.builds import Build
    from concoord._host.code.classes import Classes, HostedClass
    from concoord._host.code.installed import IndexDescription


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
    declared: NotRequired[dict[str, Declared]]
    """What the user's classes declare, by their qualified names. Release 2.4 lacks this."""


def renewed(
    classes: Classes, sources: dict[str, bytes], builds: dict[str, Build]
) -> dict[str, bytes]:
    """Return the stored files of the loaded code, with the outlines of that code.

    If that would exceed the limit of its size, it gets no outlines of packages, or none at all.
    """
    others = {file: it for file, it in sources.items() if not code_notes.is_outline(file)}
    files = dict(others)
    with Apart():
        own = _own_modules(classes, sources)
        named = {name for module in own for name in references(module)}
        modules = [*own, *(sys.modules[it] for it in named if is_compared(it, sys.modules.get(it)))]
        outlines = {it.__name__: _of_module(it) for it in modules}
        declarations = Declarations(others)
        for each in own:
            outlines[each.__name__]["declared"] = declarations.of_module(each)
        for name, hosted in classes.items():
            if not hosted.absent:
                module, _, short_name = name.rpartition(".")
                outline = outlines.setdefault(module, Outline(module=module, shapes={}, hosted={}))
                described = outline["hosted"][name] = _of_hosted(hosted)
                assigned = {*described["earlier"]["all_attributes"]}
                declared = declarations.of_hosted(hosted.cls, assigned)
                outline.setdefault("declared", {})[short_name] = declared
        for module, outline in outlines.items():
            code_notes.write(files, f"{code_notes.OUTLINES}{module.replace('.', '/')}.py", outline)
        complete = dict(files)
        package_outlines.write(complete, own, classes.imported, builds)
    return next((it for it in (complete, files) if _size(it) <= SOURCE_BYTES_MAX), others)


def has_defaults(classes: Classes, sources: dict[str, bytes]) -> bool:
    """Return whether any class of the loaded code has a default that SQL must know."""
    with Apart():
        own = _own_modules(classes, sources)
        plain = (it for module in own for it in classes_in(module) if not has_own_format(it))
        return any(map(class_defaults.names_of, plain))


def _own_modules(classes: Classes, sources: dict[str, bytes]) -> list[ModuleType]:
    stored = [it for it in list(sys.modules.values()) if _stored_path(it) in sources]
    return list(with_own_imports({*classes.modules(), *stored}))


def _size(files: dict[str, bytes]) -> int:
    return sum(len(file) + len(text) for file, text in files.items())


def _stored_path(module: object) -> object:
    """Return the path of a module's loader, without running code of a lazy module."""
    if type(module) is not ModuleType:
        return None
    return getattr(vars(module).get("__loader__"), "path", None)


def _of_module(module: ModuleType) -> Outline:
    shapes = {cls.__qualname__: shape for cls, shape in shapes_in(module)}
    return Outline(module=module.__name__, shapes=shapes, hosted={})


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
