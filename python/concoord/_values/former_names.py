"""The former names of classes of values and exceptions, from `concoord upgrade --rename`.

If an argument or a migrated record names a class by a former name, the worker uses the renamed
class. The worker also sends each instance with the former names of its class, so that a client that
still has the old code finds its own class. `_host/code/renames.py` stores the names with the code
of the cluster.
"""

from __future__ import annotations

import functools
from typing import Any, NamedTuple

ATTRIBUTE = "__formerly__"
"""The attribute of a sent instance that lists the former names, each as `[module, path]`."""

SENT_MAX = 8
"""At most this many former names are sent with an instance, or read from one."""

_classes: dict[str, type] = {}


class Name(NamedTuple):
    """The module of a class, and its qualified name within that module."""

    module: str
    path: str


def install(classes: dict[str, type]) -> None:
    """Set the renamed classes of this process, by their former names, such as `shapes.Draft`."""
    _classes.clear()
    _classes.update(classes)


def present(module: str, path: str) -> type | None:
    """Return the class that had this name before it, or a class around it, was renamed."""
    outer, *inner = path.split(".")
    found: Any = _classes.get(f"{module}.{outer}")
    found = functools.reduce(lambda it, name: getattr(it, "__dict__", {}).get(name), inner, found)
    return found if isinstance(found, type) else None


def of(cls: type) -> list[Name]:
    """Return the former names of a class."""
    names = []
    for former, renamed in _classes.items():
        outer, dot, inner = cls.__qualname__.partition(".")
        if (cls.__module__, outer) == (renamed.__module__, renamed.__qualname__):
            module, _, name = former.rpartition(".")
            names.append(Name(module, name + dot + inner))
    return names


def attributes(cls: type) -> list[tuple[str, Any]]:
    """Return `ATTRIBUTE` with its value for a renamed class, and nothing for other classes."""
    names = of(cls)[:SENT_MAX] if _classes else []
    return [(ATTRIBUTE, [list(it) for it in names])] if names else []


def sent_in(value: object) -> list[Name]:
    """Return the valid names in a received `ATTRIBUTE`. A client may have sent any value in it."""
    if not isinstance(value, list):
        return []
    pairs = value[:SENT_MAX]
    return [Name(*it) for it in pairs if type(it) is list and [*map(type, it)] == [str, str]]
