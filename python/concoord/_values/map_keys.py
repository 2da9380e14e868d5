"""Lists, in each key for a built-in `Map`, the fields that have their default values.

If the class of a key gains a field with a default, the keys that were stored earlier lack that
field. Replicas don't have the class, and so don't know its defaults. With the list, a `Map` also
looks for the key without those fields: see `key_forms.rs` in `concoord-core`.
"""

from __future__ import annotations

import dataclasses
from typing import Any, NamedTuple

from concoord._values import instances
from concoord._values.adapter import DEFAULTS
from concoord._values.kinds import fields_of, has_default_value
from concoord.standin import Origin, Record, Unreadable

DEPTH_MAX = 16
"""More deeply nested parts of a key get no list of their fields with default values.

The limit ends the recursion for a key that contains itself, which the encoder then refuses.
"""


class Arguments(NamedTuple):
    """The arguments of a call."""

    args: tuple[Any, ...]
    kwargs: dict[str, Any]


def with_listed_defaults(
    method: str, args: tuple[Any, ...], kwargs: dict[str, Any] | None
) -> Arguments:
    """Return the arguments for a method of a `Map`, with the lists of defaults in its keys.

    The first argument is a key. For `update`, it is a dict of items.
    """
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
    """Return a key in which each instance lists its fields that have their defaults.

    Each such instance is replaced by a stand-in. That is encoded like the instance, but can have
    the further attribute `DEFAULTS`.
    """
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
    except TypeError:  # a part is not hashable, and the `Map` will refuse the key
        return key
    return stand_in


def _as_defaulted(key: Any, name: str) -> str | None:
    """Return the entry of a field in the list of defaults, or `None` if it has another value.

    A user's default factory must not run here, since it may have effects, such as handing out ids.
    So a field with such a factory is always listed, with `()` after its name.
    """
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
