"""Takes pydantic's `ValidationError` apart, and creates it. It has no arguments or attributes.

On the wire, its argument is the message. Its attributes are `title` and `errors`, which is what
the method of that name returns. So programs without pydantic get the errors as data.
"""

from __future__ import annotations

import contextlib
import sys
from typing import TYPE_CHECKING, Any

from concoord._base import tracebacks
from concoord._concoord import basic_size

if TYPE_CHECKING:
    from concoord._values.adapter import Attributes, Values

NAME = "pydantic_core._pydantic_core", "ValidationError"

ENCODED_BYTES_MAX = 256 << 20
"""The limit of `concoord.encode`."""

INPUT_BYTES_MAX = 16 << 10
"""Limit for the input of one error. Each missing field repeats the input of the whole model."""


def is_validation_error(error: BaseException) -> bool:
    """Return whether an exception is pydantic's `ValidationError`."""
    return (type(error).__module__, type(error).__qualname__) == NAME


def parts(error: Any) -> tuple[tuple[str], Attributes]:
    """Return the arguments and the attributes of the error, which all have an encoding."""
    attributes = described(error)
    sendable: dict[int, tuple[Any, Any]] = {}
    for line in attributes["errors"]:
        value = None if "hide_input" in attributes else line["input"]
        if id(value) not in sendable:
            sendable[id(value)] = value, _sendable(value)
        line["input"] = sendable[id(value)][1]
        line["loc"], line["msg"] = tuple(map(_stable, line["loc"])), _stable(line["msg"])
        if "ctx" in line:
            line["ctx"] = {name: _sendable(_stable(each)) for name, each in line["ctx"].items()}
    message = str(error)
    if any(value is not sent for value, sent in sendable.values()):
        message = tracebacks.INPUT.sub("", message)
    return (_stable(message),), list(attributes.items())


def described(error: Any) -> Values:
    """Return the attributes from which `create` makes an equal error."""
    attributes = {**vars(error), "title": error.title, "errors": error.errors(include_url=False)}
    if ", input_value=" not in str(error):
        attributes["hide_input"] = True
    return attributes


def create(args: tuple[Any, ...], attributes: Values) -> BaseException | None:
    """Create the error. Return `None` if this program lacks pydantic, or the errors are missing."""
    if "pydantic" not in sys.modules and "pydantic_core" not in sys.modules:
        return None
    others = dict(attributes)
    title, lines = others.pop("title", None), others.pop("errors", None)
    hide_input = others.pop("hide_input", False)
    if isinstance(lines, str) and args:
        # They were too large for a reply.
        lines = [{"type": "too_large", "loc": (), "msg": args[0], "input": None}]
    try:
        import pydantic_core  # some releases of pydantic import it late

        details = [_details(pydantic_core, line) for line in lines]
        error = pydantic_core.ValidationError.from_exception_data(
            title, details, hide_input=hide_input
        )
    except (ImportError, TypeError, ValueError, LookupError):
        return None
    if "__notes__" in others:
        vars(error)["__notes__"] = others["__notes__"]
    return error


def _details(core: Any, line: Values) -> Any:
    """Return one error in the form that pydantic takes, so that it has the same message."""
    details: Values = {key: line[key] for key in ("type", "input", "ctx") if key in line}
    details["loc"] = tuple(line["loc"])
    with contextlib.suppress(TypeError, ValueError, LookupError):
        (known,) = core.ValidationError.from_exception_data("", [details]).errors()
        if known["msg"] == line["msg"]:
            return details
    custom = core.PydanticCustomError(line["type"], line["msg"], line.get("ctx"))
    return {**details, "type": custom}


def _stable(value: Any) -> Any:
    """Remove addresses from a text. Pydantic puts the `repr` of keys and tags into its errors."""
    return tracebacks.ADDRESS.sub("", value) if isinstance(value, str) else value


def _sendable(value: Any) -> Any:
    """Return the value, or a text if it is large or has no encoding."""
    try:
        size = basic_size(value, ENCODED_BYTES_MAX)
        if size is not None:
            return value if size <= INPUT_BYTES_MAX else tracebacks.cut(value)
    except (TypeError, ValueError):
        pass
    return tracebacks.ADDRESS.sub("", repr(value))[:INPUT_BYTES_MAX]
