"""What the adapter for a kind of class offers, and what adapters share."""

from __future__ import annotations

import functools
import inspect
import sys
from collections.abc import Callable, Container
from typing import Any, NamedTuple, Protocol

from concoord._base import rules

Attributes = list[tuple[str, Any]]
Values = dict[str, Any]

Default = Callable[[Any], Any]
"""Computes the default of a field for an instance. A named tuple passes `None`."""

Fields = dict[str, Default | None]
"""The names of fields in their order. Those without a default have `None`."""

PLAIN = (int, str, float, bytes, tuple, list, dict, set, frozenset)

BUILT = "__unset__"
"""An uncompared attribute of a model or attrs class. It lists the fields that were not given.

- With it, Python has built the instance, and the fields are the *output* of its validators. The
  receiver sets them as they are, since a validator may change its own output again. A worker also
  checks an argument, which `model_construct` or an assignment may have made invalid.
- Without it, the fields are *input*, as from HTTP or Rust. The receiver validates them in full.
"""

PASSED_ON = "__passed_on__"
"""The first uncompared attribute of a model whose sender only passes some fields on. It lists them.

`spelling.rs` in `concoord-protocol` ignores it, so that it does not affect `compare_and_set`.
"""

DEFAULTS = "__defaults__"
"""An uncompared attribute in a key of a `Map`. It lists the fields that have their defaults."""


class Attribute(NamedTuple):
    """A field of an instance."""

    name: str
    key: str
    """Its name in JSON and in the constructor. They differ for private attributes of attrs."""
    annotation: Any
    defaults_to_none: bool


class Parts(NamedTuple):
    """An instance, as it is sent."""

    kind: int
    """Its kind of stand-in. Models and attrs classes have that of a dataclass."""
    is_ordered: bool
    compared: Attributes
    others: Attributes


class Adapter(Protocol):
    """The functions of such a module."""

    def matches(self, cls: Any) -> bool:
        """Return whether a class is of this kind."""

    def take_apart(self, value: Any, /) -> Parts:
        """Return the parts of an instance."""

    def build(self, cls: Any, fields: Values, others: Values, *, is_argument: bool) -> Any:
        """Create an instance, or return `None` if the class has other fields."""


def constant(value: Any) -> Default:
    """Return a default that is always this value."""
    return lambda _: value


def undeclared(value: Any, fields: Container[str]) -> Attributes:
    """Return the attributes that are neither fields nor cached properties."""
    return [
        (name, each)
        for name, each in getattr(value, "__dict__", {}).items()
        if name not in fields
        and not isinstance(
            inspect.getattr_static(type(value), name, None), functools.cached_property
        )
    ]


def without_place(instance: Any, others: Values) -> list[str]:
    """Return the attributes that an instance would lose, since its class has only slots."""
    if hasattr(instance, "__dict__") or not rules.current.keeps_unknown_fields:
        return []
    # A name such as `BUILT` describes the encoding, and is no data.
    return [it for it in others if not it.startswith("__") and not hasattr(type(instance), it)]


def add_attribute(instance: Any, name: str, value: Any) -> None:
    """Set an attribute, unless it would hide a method or a property of the class."""
    defined = inspect.getattr_static(type(instance), name, None)
    if hasattr(instance, "__dict__") and not hasattr(type(defined), "__get__"):
        vars(instance)[name] = value


def annotations_of(cls: type, *, at_any_version: bool = False) -> dict[str, Any]:
    """Return the annotations of a class without its bases. Unknown names are forward references."""
    if sys.version_info >= (3, 14) and (at_any_version or rules.current.reads_deferred_annotations):
        from annotationlib import Format

        return inspect.get_annotations(cls, format=Format.FORWARDREF)
    return inspect.get_annotations(cls)
