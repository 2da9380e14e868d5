"""Tells whether the code of a class may give its objects an attribute.

The answer must never be a wrong "no". So an attribute is possible if any code that the class leads
to mentions its name, and each attribute is possible if that code assigns attributes by their names.
"""

from __future__ import annotations

import dis
import functools
import gc
import re
import sys
from types import CodeType, FunctionType, ModuleType
from typing import TYPE_CHECKING, Any

from concoord._base.interface import READ_ONLY
from concoord._host.runtime.determinism import Apart
from concoord._values.adapter import annotations_of
from concoord._values.kinds import is_model

if TYPE_CHECKING:
    from collections.abc import Iterator

_BY_ANY_NAME = {"__dict__", "setattr", "__setattr__", "vars", "exec", "eval"}

_READING = {"__dict__", "vars"}
"""A read-only method only reads through these."""

_GENERATED_FILES = "<string>", "<attrs generated"
"""The methods that `dataclasses` and attrs generate assign only the declared fields."""

_NAME = re.compile(r"\b[^\W\d]\w*")
"""An address in the text of an annotation differs between replicas, and does not match."""

_COPYING_HOOKS = "__getstate__", "__setstate__"
"""These use `__dict__` for the attributes that an object has already."""

_KNOWN_PACKAGES = {*sys.stdlib_module_names, "concoord", "pydantic", "attr"}
"""Their code gives an object only the attributes that its class declares."""

_INSTALL_FOLDERS = "site-packages", "dist-packages"


def is_possible(cls: type, name: str) -> bool:
    """Return whether an object of a class may get an attribute with this name."""
    names = _mentioned_names(cls)
    return name in names or not names.isdisjoint(_BY_ANY_NAME)


def is_mentioned(cls: type, name: str) -> bool:
    """Return whether a name occurs in the code of a class, or of a class that the code uses."""
    return name in _mentioned_names(cls, with_annotated=True)


@functools.lru_cache(maxsize=1024)
def _mentioned_names(cls: Any, *, with_annotated: bool = False) -> set[str]:
    if is_model(cls) and cls.model_config.get("extra") == "allow":
        return _BY_ANY_NAME
    # Evaluating annotations may run user code, and replicas fill this cache during different calls.
    with Apart():
        names = {it for base in cls.__mro__ for it in annotations_of(base, at_any_version=True)}
    names |= {it for base in cls.__mro__ for it in vars(base) if not str(it).startswith("_")}
    packages = {_package_of(it.__module__) for it in cls.__mro__} - _KNOWN_PACKAGES
    pending: list[Any] = list(cls.__mro__)
    seen = set(map(id, pending))
    # The list grows during the loop.
    for code in pending:
        if type(code) is FunctionType:
            is_own = _is_own(code.__globals__.get("__name__"), packages)
            mentioned = set(_names_in(code.__code__)) if is_own else set()
            names |= mentioned - _harmless_in(code)
            used = _globals_of(code.__globals__, mentioned)
            used += [*(code.__closure__ or ()), vars(code)]
            if with_annotated and is_own:
                names.update(_texts_in(code.__code__.co_consts))
        else:
            is_own = _is_own(code.__module__, packages)
            used = [*vars(code).values(), *code.__bases__] if is_own else []
        if with_annotated and is_own:
            words = _annotated_words(code)
            names |= words - _BY_ANY_NAME
            used += _globals_of(getattr(sys.modules.get(code.__module__), "__dict__", {}), words)
        new = {id(it): it for it in _code_in(used) if id(it) not in seen}
        seen.update(new)
        pending += new.values()
    return names


def _harmless_in(function: FunctionType) -> set[str]:
    """Return the names in `_BY_ANY_NAME` with which a function adds no attribute."""
    is_generated = function.__code__.co_filename.startswith(_GENERATED_FILES)
    # Any other code that `exec` has compiled has the same file name.
    is_generated &= function.__name__ in ("__init__", "__setattr__", "__delattr__") and (
        function.__code__.co_qualname != function.__qualname__
    )
    if is_generated or function.__name__ in _COPYING_HOOKS:
        return _BY_ANY_NAME
    return _READING if hasattr(function, READ_ONLY) else set()


def _annotated_words(code: Any) -> set[str]:
    """Return the annotated names of a class, and the words in the annotations of any code."""
    with Apart():
        annotations = annotations_of(code, at_any_version=True)
        words = {word for it in annotations.values() for word in _NAME.findall(str(it))}
    return words if type(code) is FunctionType else {*words, *annotations}


def _package_of(module: object) -> str:
    return str(module).partition(".")[0]


def _is_own(module: object, packages: set[str]) -> bool:
    """Return whether a module belongs to the user, or to the package of a base class."""
    if _package_of(module) in packages or str(module).startswith("concoord.object."):
        return True
    file = str(getattr(sys.modules.get(str(module)), "__file__", ""))
    is_installed = any(it in file for it in _INSTALL_FOLDERS)
    return _package_of(module) not in _KNOWN_PACKAGES and not is_installed


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    # Only some replicas may have loaded a module that a function imports, so it is not examined.
    imported = (it.argval for it in dis.get_instructions(code) if it.opname == "IMPORT_NAME")
    if any(_package_of(it) not in _KNOWN_PACKAGES for it in imported):
        yield from _BY_ANY_NAME
    for constant in code.co_consts:
        if type(constant) is CodeType:
            yield from _names_in(constant)


def _texts_in(constants: tuple[Any, ...]) -> Iterator[str]:
    """Yield the texts among the constants of a function, which may be keys of a dict."""
    for constant in constants:
        if type(constant) is str:
            yield constant
        elif type(constant) in (tuple, CodeType):
            yield from _texts_in(getattr(constant, "co_consts", constant))


def _globals_of(module: dict[str, Any], names: set[str]) -> list[Any]:
    """Return the values of these names in a module, and in the modules that it uses."""
    found = list(map(module.get, names))
    seen: set[int] = set()
    for value in found:
        if type(value) is ModuleType and id(value) not in seen:
            seen.add(id(value))
            found += map(vars(value).get, names)
    return found


def _code_in(values: list[Any], levels: int = 3) -> Iterator[Any]:
    """Yield the functions and classes among values, and in wrappers such as a property."""
    for value in values:
        if type(value) is FunctionType or issubclass(type(value), type):
            yield value
        elif levels and type(value) is not ModuleType:
            yield from _code_in(gc.get_referents(value), levels - 1)
