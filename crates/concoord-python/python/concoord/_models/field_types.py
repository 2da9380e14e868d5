"""Types for the fields of models, such as `HttpUrl`. Each has one plain value, named `root`."""

from __future__ import annotations

import importlib
import sys
from typing import Any

ROOT = "root"
"""The name that `RootModel` has for its value, too."""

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


def plain_type(cls: type) -> type | None:
    """Return the type of the value in an instance, or `None` if this is another class."""
    if standard_module(cls) is not None:
        return str
    names = (base.__name__ for base in cls.__mro__ if base.__module__ in _MODULES)
    return next((_PLAIN[name] for name in names if name in _PLAIN), None)


def root(value: Any) -> Any:
    """Return the plain value in an instance."""
    if hasattr(value, "get_secret_value"):
        return value.get_secret_value()
    return int(value) if isinstance(value, int) else str(value)


def create(cls: type, plain: type, fields: dict[str, Any]) -> Any:
    """Create an instance, or return `None` if the fields are not those of one."""
    fits = fields.keys() == {ROOT} and isinstance(fields[ROOT], plain)
    return cls(fields[ROOT]) if fits else None
