"""Lists the enums and the classes with fields that the hosted code uses.

The console shows their values as `Plan.BASIC` and `Address(city='Ulm')`. With this list, it turns
such an input into the `$instance` that a Python client would send.
"""

from __future__ import annotations

import enum
import sys
from typing import TYPE_CHECKING, Any

from concoord._base.interface import module_name
from concoord._values.kinds import fields_of, is_named_tuple

if TYPE_CHECKING:
    from collections.abc import Iterable


def describe_value_classes(
    hosted: Iterable[type], annotated: Iterable[type]
) -> list[dict[str, Any]]:
    """Describe the annotated classes, and the classes in the hosted classes and their modules."""
    classes = set(annotated)
    for cls in hosted:
        for owner in cls, sys.modules.get(cls.__module__):
            members = getattr(owner, "__dict__", {}).values()
            # `isinstance` would read the `__class__` of a user's value, which may be a property.
            classes.update(it for it in members if issubclass(type(it), type))
    of_users = (it for it in classes if not it.__module__.startswith("concoord."))
    described = filter(None, map(_described, of_users))
    return sorted(described, key=lambda it: (it["module"], it["name"]))


def _described(cls: Any) -> dict[str, Any] | None:
    names = {"module": module_name(cls), "name": cls.__qualname__}
    if issubclass(cls, enum.Enum):
        members = {name: _member_fields(it) for name, it in cls.__members__.items()}
        kind = "valueenum" if issubclass(cls, (int, str)) else "enum"
        described = {**names, "kind": kind, "hashable": True, "members": members}
        return {**described, "is_flag": issubclass(cls, enum.Flag)} if members else None
    fields = fields_of(cls)
    if not fields:
        return None
    return {
        **names,
        "kind": "namedtuple" if is_named_tuple(cls) else "dataclass",
        "hashable": cls.__hash__ is not None,
        "fields": list(fields),
        "required": [name for name, default in fields.items() if default is None],
    }


def _member_fields(member: enum.Enum) -> dict[str, Any]:
    """Return the name, which identifies a member, and its value if JavaScript can keep that."""
    value = member.value
    is_exact = type(value) is str or (type(value) is int and abs(value) < 2**53)
    return {"name": member.name, "value": value} if is_exact else {"name": member.name}
