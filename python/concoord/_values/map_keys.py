"""Tells a `Map` which fields of a key have their defaults, since it lacks the class.

It then also finds a key that was stored without them: see `key_forms.rs` in the core.
"""

from __future__ import annotations

import dataclasses
from typing import Any, NamedTuple

from concoord._values import instances
from concoord._values.adapter import DEFAULTS
from concoord._values.kinds import fields_of, has_default_value
from concoord.standin import Origin, Record, Unreadable

DEPTH_MAX = 16
"""Deeper parts stay as they are. The encoder refuses a key that contains itself."""


class Arguments(NamedTuple):
    """The arguments of a call."""

    args: tuple[Any, ...]
    kwargs: dict[str, Any]


def with_listed_defaults(
    method: str, args: tuple[Any, ...], kwargs: dict[str, Any] | None
) -> Arguments:
    """Take the arguments of a method. The first one is a key, or a dict of items."""
    convert = _items if method == "update" else _listed
    named = {
        name: convert(it) if name in {"key", "items"} else it for name, it in (kwargs or {}).items()
    }
    return Arguments((*map(convert, args[:1]), *args[1:]), named)


def _items(items: Any) -> Any:
    if type(items) is not dict:
        return items
    listed = {_listed(key): value for key, value in items.items()}
    return listed if len(listed) == len(items) else items


def _listed(key: Any, depth: int = 0) -> Any:
    """Return the key, or what has its encoding with those lists."""
    cls: Any = type(key)
    if depth == DEPTH_MAX or cls.__hash__ is None or cls is Unreadable:
        return key
    try:
        if cls in {tuple, frozenset}:
            return cls(_listed(it, depth + 1) for it in key)
        declared = fields_of(cls)
        parts = instances.serialize(key) if declared else None
        if declared is None or parts is None:
            return key
        *origin, compared, others = parts
        defaulted = [it for name, _ in compared if (it := _as_defaulted(key, name))]
        fields = {name: _listed(it, depth + 1) for name, it in compared}
        further = dict(others) | ({DEFAULTS: defaulted} if defaulted else {})
        stand_in = Record(Origin._make(origin), fields, further)
        hash(stand_in)
    except TypeError:  # the `Map` refuses a part without a hash
        return key
    return stand_in


def _as_defaulted(key: Any, name: str) -> str | None:
    """Return how a field is listed. This runs no factory of the user: it may hand out ids."""
    cls: Any = type(key)
    names = "__pydantic_fields__", "model_fields", "__dataclass_fields__"
    declared: Any = next((getattr(cls, it) for it in names if hasattr(cls, it)), {})
    factory = getattr(declared.get(name), "default_factory", None)
    for attribute in getattr(cls, "__attrs_attrs__", ()):
        if attribute.name == name:
            factory = getattr(attribute.default, "factory", None)
    if factory not in (None, dataclasses.MISSING, tuple, frozenset):
        return f"{name}()"
    return name if has_default_value(key, name) else None
