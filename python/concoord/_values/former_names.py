"""The former names of classes of values and exceptions, from `concoord upgrade --rename`.

A worker takes a former name for the present one, in arguments and in a migration. It sends each
instance with the former names of its class, so that a client with the old code finds its own class.
`_host/code/renames.py` keeps the names in the code of the cluster.
"""

from __future__ import annotations

import functools
from typing import Any, NamedTuple

ATTRIBUTE = "__formerly__"
"""The attribute with those names. Each is a list of a module and a name in it."""

SENT_MAX = 8

_classes: dict[str, type] = {}


class Name(NamedTuple):
    """Where a class is found."""

    module: str
    path: str


def install(classes: dict[str, type]) -> None:
    """Take the class for each former name, such as `shapes.Draft`."""
    _classes.clear()
    _classes.update(classes)


def present(module: str, path: str) -> type | None:
    """Return the class that had this name, or was nested in one that had."""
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
    """Return the attribute that an instance is sent with, if it needs one."""
    names = of(cls)[:SENT_MAX] if _classes else []
    return [(ATTRIBUTE, [list(it) for it in names])] if names else []


def sent_in(value: object) -> list[Name]:
    """Return the names in that attribute. Any client may have written it."""
    pairs = value[:SENT_MAX] if isinstance(value, list) else []
    return [Name(*it) for it in pairs if type(it) is list and [*map(type, it)] == [str, str]]
