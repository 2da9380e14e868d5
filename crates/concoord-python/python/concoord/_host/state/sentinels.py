"""Pickles a sentinel such as `MISSING = object()` by its name, so that it keeps its identity.

A sentinel is a global of a module, or an attribute of one of its classes, that has nothing but its
identity: no attributes, no constructor and no `__eq__`.
"""

from __future__ import annotations

import contextlib
import copyreg
import functools
import sys
from typing import TYPE_CHECKING, Any

from concoord._host import rules
from concoord._host.runtime import scope
from concoord._host.state.pickling import PROTOCOL

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from types import ModuleType

_DEFAULT_METHODS = (
    "__new__", "__init__", "__eq__", "__hash__", "__reduce__", "__reduce_ex__", "__getstate__",
    "__getattr__", "__getattribute__",
)  # fmt: skip

_names: dict[object, str] = {}
_values: dict[str, object] = {}


def find_in(modules: Iterable[ModuleType]) -> None:
    """Note the sentinels of these modules. One with several names is stored under the first."""
    for module in sorted(modules, key=lambda it: it.__name__):
        for name, value in _globals_of(module):
            cls: Any = type(value)
            if _has_only_identity(cls) and copyreg.dispatch_table.get(cls, _reduce) is _reduce:
                _values[name] = value
                _names.setdefault(value, name)
                copyreg.pickle(cls, _reduce)


def sentinel(name: str, cls: type) -> object:
    """Return a sentinel. Pickles call this function."""
    if name not in _values:
        sys.stderr.write(
            f"WARNING: objects contain the sentinel {name}, which the code now lacks\n"
        )
        _values[name] = value = object.__new__(cls)
        _names[value] = name
        copyreg.pickle(cls, _reduce)
    return _values[name]


def _globals_of(module: ModuleType) -> Iterator[tuple[str, object]]:
    for name, value in list(vars(module).items()):
        yield f"{module.__name__}:{name}", value
        if issubclass(type(value), type) and value.__module__ == module.__name__:
            yield from ((f"{module.__name__}:{name}.{it}", of) for it, of in vars(value).items())


@functools.cache
def _has_only_identity(cls: type) -> bool:
    with contextlib.suppress(Exception):
        return all(getattr(cls, it, None) is getattr(object, it, None) for it in _DEFAULT_METHODS)
    return False


def _reduce(value: Any) -> Any:
    reduced = value.__reduce_ex__(PROTOCOL)
    is_hosted = rules.is_worker or scope.running is not None
    if is_hosted and rules.current.keeps_sentinels and not reduced[2] and value in _names:
        return sentinel, (_names[value], type(value))
    return reduced
