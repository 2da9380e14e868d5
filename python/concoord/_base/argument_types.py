"""Checks the types of arguments, with errors that name the argument."""

from __future__ import annotations

from typing import Any


def check_type(name: str, value: object, kind: Any, expected: str) -> None:
    """Raise `TypeError` unless `value` is an instance of `kind`.

    `name` is the name of the argument, and `expected` describes the valid types in the message.
    """
    if not isinstance(value, kind):
        raise wrong_type(name, value, expected)


def check_callable(name: str, value: object) -> None:
    """Raise `TypeError` unless the argument can be called."""
    if not callable(value):
        raise wrong_type(name, value, "a function")


def wrong_type(name: str, value: object, expected: str) -> TypeError:
    """Return the error for an argument. It omits the value, which may be large or secret."""
    kind = f"the class {value.__name__}" if isinstance(value, type) else type(value).__name__
    return TypeError(f"{name} must be {expected}, not {kind}")
