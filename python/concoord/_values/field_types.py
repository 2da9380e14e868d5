"""The adapter for the types of fields, such as `HttpUrl`. Each has one plain value, `root`."""

from __future__ import annotations

import importlib
import sys
from typing import Any

from concoord._base import rules
from concoord._values.adapter import (
    Parts,
    Values,
)
from concoord.standin import DATACLASS

ROOT = "root"
"""The name that `RootModel` has for its value, too."""

SECRET_MARK = "__isSecret__"  # noqa: S105 - the name of an attribute
"""Marks an instance of a subclass of a secret type, so that `value/secrets.rs` masks it."""

_PLAIN: dict[str, type] = {
    "Url": str,
    "MultiHostUrl": str,
    "_BaseUrl": str,
    "_BaseMultiHostUrl": str,
    "SecretStr": str,
    "SecretBytes": bytes,
    "Secret": object,
    "ByteSize": int,
    "PaymentCardNumber": str,
}
"""Base classes, and the types of their values."""

_MODULES = {"pydantic.networks", "pydantic.types", "pydantic_core._pydantic_core"}

_STANDARD = {
    **dict.fromkeys(["PosixPath", "PurePosixPath", "PureWindowsPath"], "pathlib"),
    **{f"IPv{n}{kind}": "ipaddress" for n in "46" for kind in ("Address", "Interface", "Network")},
}
"""Classes of the standard library whose value is a text, and their public modules."""


def standard_module(cls: type) -> str | None:
    """Return the public module of such a class. In Python 3.13, a path has another `__module__`."""
    module = _STANDARD.get(cls.__name__, "")
    return module if getattr(sys.modules.get(module), cls.__name__, None) is cls else None


def standard_class(module: str, name: str) -> type | None:
    """Return such a class by its name."""
    return getattr(importlib.import_module(module), name) if _STANDARD.get(name) == module else None


def _plain_type(cls: type) -> type | None:
    """Return the type of the value in an instance, or `None` if this is another class."""
    if standard_module(cls) is not None:
        return str
    names = (base.__name__ for base in cls.__mro__ if base.__module__ in _MODULES)
    return next((_PLAIN[name] for name in names if name in _PLAIN), None)


def matches(cls: Any) -> bool:
    """Return whether a class is such a type."""
    return _plain_type(cls) is not None


def is_secret(cls: type) -> bool:
    """Return whether a class is one of pydantic's secret types, or a subclass of one."""
    return any(it.__module__ in _MODULES and it.__name__.startswith("Secret") for it in cls.__mro__)


def take_apart(value: Any) -> Parts:
    """Return the plain value in an instance."""
    if hasattr(value, "get_secret_value"):
        root = value.get_secret_value()
    else:
        root = int(value) if isinstance(value, int) else str(value)
    cls = type(value)
    needs_mark = cls.__module__ not in _MODULES and rules.current.marks_secrets and is_secret(cls)
    return Parts(DATACLASS, False, [(ROOT, root)], [(SECRET_MARK, True)] if needs_mark else [])


def build(cls: Any, fields: Values, others: Values, *, is_argument: bool) -> Any:
    """Create an instance, or return `None` if the fields don't suit the class."""
    fits = fields.keys() == {ROOT} and isinstance(fields[ROOT], _plain_type(cls) or ())
    return cls(fields[ROOT]) if fits else None
