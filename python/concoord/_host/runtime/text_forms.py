"""Parses a string from a URL or a command line as an index key of one given kind.

A *kind* is a group of types that sort together, such as numbers or dates. The parsers accept what
people type, and what the gateway prints as plain or typed JSON. They return *sort keys*, the byte
strings by which an index is ordered.
"""

from __future__ import annotations

import base64
import contextlib
import datetime
import decimal
import enum
import json
import math
import re
import uuid
from typing import TYPE_CHECKING, Any

from concoord._concoord import plain_json, sort_key
from concoord._host.json.errors import MismatchError
from concoord._host.json.shape import SINGLE
from concoord._values.sort_kinds import Kind

if TYPE_CHECKING:
    from collections.abc import Callable

INFINITE = "null"
"""How plain JSON shows an infinite `float`. Among numbers, this string means infinity."""

_INVALID = ValueError, TypeError, LookupError, ArithmeticError, RecursionError, MismatchError


def sort_keys(text: str, example: Any) -> list[bytes]:
    """Return the sort keys that a string may mean as a value of the same kind as `example`.

    `example` must not be a tuple: the caller splits tuples with `parts`.
    """
    kind = sort_key(example)[0]
    found: list[bytes] = []
    if isinstance(example, enum.Enum):
        members = type(example).__members__.items()
        found += (sort_key(it) for name, it in members if text == name or is_member(text, it))
    # A `str` key is taken literally. For any other kind, strip the quotes of a JSON string.
    quoted = None if kind == Kind.TEXT else _json(text)
    for read in _READERS.get(kind, ()):
        with contextlib.suppress(*_INVALID):
            found.append(sort_key(read(quoted if text[:1] == '"' and quoted else text)))
    return [it for it in found if it[0] == kind]


def in_quotes(text: str) -> list[bytes]:
    """If `text` is a quoted JSON string, return a list with the sort key of its content."""
    with contextlib.suppress(*_INVALID):
        if text.startswith('"'):
            return [sort_key(json.loads(text))]
    return []


def is_member(text: str, member: enum.Enum) -> bool:
    """Return whether a string spells the name or the value of an enum member."""
    shown = plain_json(member)
    if text in {member.name, str(member.value), shown, _json(shown) if shown[0] == '"' else shown}:
        return True
    return shown[0] in "[{" and _json(text) == _json(shown)


def parts(text: str) -> list[str] | None:
    """Split a JSON array or named tuple into a string for each element. Otherwise return `None`."""
    match _json(text):
        case list(items) | {"$tuple": list(items)}:
            pass
        case {"$instance": {"kind": "namedtuple", "fields": dict(fields)}}:
            items = list(fields.values())
        case _:
            return None
    return [it if isinstance(it, str) else json.dumps(it) for it in items]


def typed(text: str) -> list[bytes]:
    """Return a list with the sort key of JSON that names its type, such as `{"$bytes": "ff"}`.

    The list is empty for any other string.
    """
    with contextlib.suppress(*_INVALID):
        match _json(text):
            case {"$instance": {"kind": "enum", "fields": {"name": str(name)}}}:
                return [bytes([Kind.MEMBER]) + sort_key(name)[1:]]
            case {"$instance": {"kind": "valueenum", "fields": {"value": int() | str() as value}}}:
                return [sort_key(value)]
            case {"$instance": {"kind": "valueenum", "fields": {"value": dict(form)}}}:
                return typed(json.dumps(form))
            case {"$timedelta": [int(days), int(seconds), int(microseconds)]}:
                return [sort_key(datetime.timedelta(days, seconds, microseconds))]
            case dict(form) if len(form) == 1:
                ((tag, content),) = form.items()
                return [sort_key(_TAGGED[tag](content))]
    return []


def described(example: Any) -> str:
    """Describe how to write a value of the same kind as `example`, for an error message."""
    if isinstance(example, enum.Enum):
        return f"one of {', '.join(type(example).__members__):.400}"
    if isinstance(example, datetime.date | datetime.time):
        return f"written like {example.isoformat()}"
    forms = {
        str: "a shorter text",
        bytes: "bytes in hexadecimal or Base64",
        bool: "true or false",
        datetime.timedelta: "a duration such as 90s",
        uuid.UUID: "a UUID",
        tuple: f"a JSON array for a tuple like {example!r:.200}",
    }
    return next((form for cls, form in forms.items() if isinstance(example, cls)), "a number")


def _json(text: str) -> Any:
    """Parse JSON, or return `None` if it is invalid. Fractions stay strings, to keep all digits."""
    try:
        return json.loads(text, parse_float=str)
    except (ValueError, RecursionError):
        return None


def _exact(text: str) -> int | decimal.Decimal:
    return int(text, 16) if re.match("-?0x", text) else decimal.Decimal(text)


def _float(text: str) -> float:
    """Parse a float, but refuse an integer that would be rounded to a different number.

    The rounded value could match the key of another object.
    """
    exact = decimal.Decimal(text)
    number = float(exact)
    is_whole = exact == exact.to_integral_value()
    if is_whole and decimal.Decimal(repr(number)) != exact:
        raise ValueError(text)
    return number


def _word(meanings: dict[str, Any]) -> Callable[[str], Any]:
    return lambda text: meanings[text.lower()]


def _base64(text: str) -> bytes:
    # In a URL, a `+` is decoded as a space unless the client has escaped it. Restore it.
    return base64.b64decode(text.replace(" ", "+"), validate=True)


def _iso(cls: Any) -> Callable[[str], Any]:
    def read(text: str) -> Any:
        # In a URL, the `+` of a UTC offset is decoded as a space. Restore it.
        text = re.sub(r"(:\d\d(?:\.\d+)?) (?=\d\d:\d\d(?::\d\d)?$)", r"\1+", text)
        return cls.fromisoformat(re.sub("Z$", "+00:00", text))

    return read


_READERS: dict[int, list[Callable[[str], Any]]] = {
    Kind.NUMBER: [
        _exact,
        _float,
        _word({"true": True, "false": False, INFINITE: math.inf}),
        _word({INFINITE: -math.inf}),
    ],
    Kind.TEXT: [str],
    Kind.BYTES: [bytes.fromhex, _base64],
    Kind.DATE: [_iso(datetime.date)],
    Kind.NAIVE_DATETIME: [_iso(datetime.datetime)],
    Kind.AWARE_DATETIME: [_iso(datetime.datetime)],
    Kind.NAIVE_TIME: [_iso(datetime.time)],
    Kind.AWARE_TIME: [_iso(datetime.time)],
    Kind.DURATION: [lambda text: SINGLE[datetime.timedelta].read(text, {})],
    Kind.UUID: [uuid.UUID],
}

_TAGGED: dict[str, Callable[[str], Any]] = {
    "$int": _exact,
    "$float": float,
    "$decimal": decimal.Decimal,
    "$bytes": bytes.fromhex,
    "$date": _iso(datetime.date),
    "$datetime": _iso(datetime.datetime),
    "$time": _iso(datetime.time),
    "$uuid": uuid.UUID,
}
