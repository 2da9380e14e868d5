"""Describes the classes of all imported packages, because objects may store instances of any.

Large packages have thousands of classes, so these outlines are compressed, in one note. They also
tell how to find a class that another release has moved, and which values of a field are only its
default.
"""

from __future__ import annotations

import binascii
import collections
import contextlib
import enum
import json
import zlib
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import code_notes
from concoord._host.code.fingerprint import references
from concoord._host.migration.shapes import Shape, shapes_in
from concoord._values.kinds import is_model, is_named_tuple

if TYPE_CHECKING:
    from types import ModuleType

    from concoord._host.code.builds import Build

_CONSTANTS = type(None), bool, int, float, str, bytes, enum.Enum
_EMPTY_CONTAINERS = list, dict, set, tuple


class Described(NamedTuple):
    """What the notes of some code tell about its classes. Each key has the form `module:Class`."""

    shapes: dict[str, Shape]
    aliases: dict[str, list[str]]
    """The other names by which a package offers a class, or by which the user's code imports it."""
    defaults: dict[str, dict[str, str]]
    """For a class of a package, the `repr` of each constant default of its fields."""

    @classmethod
    def read(cls, notes: dict[str, bytes]) -> Described:
        """Read all outlines. Code of release 2.4 has only the outlines from `outlines.py`."""
        packed = code_notes.read(notes, code_notes.PACKAGE_OUTLINES).get("packed")
        described = cls({}, {}, {})
        if packed:
            described = cls(**json.loads(zlib.decompress(binascii.a2b_base64(packed))))
        for outline in code_notes.outlines_in(notes):
            for name, shape in outline["shapes"].items():
                described.shapes[f"{outline['module']}:{name}"] = shape
        return described


def write(
    files: dict[str, bytes],
    own: list[ModuleType],
    imported: dict[str, ModuleType],
    builds: dict[str, Build],
) -> None:
    """Add the note about the `imported` modules that are not in `files`.

    `own` has the modules of the user.
    """
    loaders = {name: vars(it).get("__loader__") for name, it in imported.items()}
    packages = {
        name: it
        for name, it in imported.items()
        if getattr(loaders[name], "path", None) not in files
    }
    if not packages:
        return
    described = Described({}, _aliases(own, packages), {})
    for module_name, module in packages.items():
        for cls, shape in shapes_in(module):
            name = f"{module_name}:{cls.__qualname__}"
            described.shapes[name] = shape
            # A class that can't be examined must not stop the code.
            with contextlib.suppress(Exception):
                if defaults := _constant_defaults(cls):
                    described.defaults[name] = defaults
    text = json.dumps(described._asdict(), sort_keys=True, separators=(",", ":"))
    packed = binascii.b2a_base64(zlib.compress(text.encode()), newline=False).decode()
    code_notes.write(files, code_notes.PACKAGE_OUTLINES, {"packed": packed, "builds": builds})


def _aliases(own: list[ModuleType], packages: dict[str, ModuleType]) -> dict[str, list[str]]:
    """Find classes in the packages around their modules, and in what the user's code names."""
    modules = {it.__name__: it for it in own}
    named = {*modules, *(name for module in own for name in references(module))}
    aliases = collections.defaultdict(list)
    for module_name, module in sorted((packages | modules).items()):
        if module_name not in named and "__path__" not in vars(module):
            continue
        for name, value in list(vars(module).items()):
            home = vars(value).get("__module__") if issubclass(type(value), type) else None
            if type(home) is not str or home == module_name or home not in packages:
                continue
            if module_name in named or home.startswith(f"{module_name}."):
                aliases[f"{home}:{value.__qualname__}"].append(f"{module_name}:{name}")
    return aliases


def _constant_defaults(cls: Any) -> dict[str, str]:
    """Return the `repr` of the defaults that are known without running code of the class."""
    if is_named_tuple(cls):
        defaults = getattr(cls, "_field_defaults", {})
    elif is_model(cls):
        defaults = {name: _default_of(it) for name, it in cls.model_fields.items()}
    elif hasattr(cls, "__attrs_attrs__"):
        defaults = {it.name: _default_of(it) for it in cls.__attrs_attrs__}
    else:
        fields = getattr(cls, "__dataclass_fields__", {})
        defaults = {name: _default_of(it) for name, it in fields.items()}
    return {name: repr(it) for name, it in defaults.items() if _is_constant(it)}


def _default_of(field: Any) -> Any:
    factory = getattr(field, "default_factory", None) or getattr(field.default, "factory", None)
    return factory() if factory in _EMPTY_CONTAINERS else field.default


def _is_constant(value: Any) -> bool:
    # The marker of a missing default is a member of an enum in attrs.
    is_marker = type(value).__module__.startswith("attr.")
    is_empty = type(value) in _EMPTY_CONTAINERS and not value
    return is_empty or (isinstance(value, _CONSTANTS) and not is_marker)
