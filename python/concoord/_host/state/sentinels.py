"""Pickles a sentinel such as `MISSING = object()` by its name, so that it keeps its identity.

A sentinel is a global of a module, or an attribute of one of its classes, that has nothing but its
identity. Its class is `object`, or has no constructor, no `__eq__` and no public attribute.
"""

from __future__ import annotations

import copyreg
import sys
from typing import TYPE_CHECKING, Any

from concoord._base import rules
from concoord._host.state import pickling
from concoord._values import unsendable

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from types import ModuleType

_DEFAULT_METHODS = (
    "__new__", "__init__", "__eq__", "__hash__", "__reduce__", "__reduce_ex__", "__getstate__",
    "__getattr__", "__getattribute__",
)  # fmt: skip

_names: dict[object, list[str]] = {}
_values: dict[str, object] = {}
_lacking: set[object] = set()
"""The sentinels that only stored objects have, and that the code does not define."""


def find_in(modules: Iterable[ModuleType]) -> None:
    """Note the sentinels of these modules."""
    for module in sorted(modules, key=lambda it: it.__name__):
        for name, value in _globals_of(module):
            cls: Any = type(value)
            if has_only_identity(cls) and _values.get(name) is not value:
                _add(name, value)


def names_of(value: Any) -> list[str]:
    """Return the names under which a value is stored; none if it is no sentinel."""
    may_be_one = rules.current.keeps_sentinels and type(value) in pickling.reducers
    return _names.get(value, []) if may_be_one and not getattr(value, "__dict__", None) else []


def names_in(cls: type) -> list[str]:
    """Return the names under which the sentinels of a class are stored."""
    return [names[0] for value, names in _names.items() if type(value) is cls]


def sentinel(cls: type, *names: str) -> object:
    """Return the sentinel that has any of these names. Pickles call this function."""
    name = next((it for it in names if it in _values), names[0])
    if name not in _values:
        sys.stderr.write(f"WARNING: objects contain the sentinel {name}, which the code lacks\n")
        _add(name, object.__new__(cls))
        _lacking.add(_values[name])
    return _values[name]


def is_defined(value: object) -> bool:
    """Return whether the code defines a sentinel, under any of its names."""
    return value not in _lacking


def _add(name: str, value: object) -> None:
    _values[name] = value
    _names.setdefault(value, []).append(name)
    pickling.reducers[type(value)] = _reduce


def _globals_of(module: ModuleType) -> Iterator[tuple[str, object]]:
    for name, value in list(vars(module).items()):
        yield f"{module.__name__}:{name}", value
        if issubclass(type(value), type) and value.__module__ == module.__name__:
            yield from ((f"{module.__name__}:{name}.{it}", of) for it, of in vars(value).items())


def has_only_identity(cls: type) -> bool:
    """Return whether the instances of a class may be sentinels."""
    if any(getattr(cls, it, None) is not getattr(object, it, None) for it in _DEFAULT_METHODS):
        return False
    has_members = any(not it.startswith("__") for base in cls.__mro__ for it in vars(base))
    return not has_members and cls not in copyreg.dispatch_table


def _reduce(value: Any) -> Any:
    names = names_of(value)
    return (sentinel, (type(value), names[0])) if names else value.__reduce_ex__(pickling.PROTOCOL)


unsendable.advisers.append(lambda value: unsendable.FOR_SENTINEL if names_of(value) else None)
