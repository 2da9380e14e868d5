"""Pydantic's own types for fields, such as `HttpUrl`. Each has one plain value, named `root`."""

from __future__ import annotations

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


def plain_type(cls: type) -> type | None:
    """Return the type of the value in an instance, or `None` if this is another class."""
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
