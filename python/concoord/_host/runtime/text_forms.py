"""Reads a text as a key of one kind: as people type it, and as plain or typed JSON shows it."""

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
"""Plain JSON has this for an infinite `float`. No key is `None`."""

_INVALID = ValueError, TypeError, LookupError, ArithmeticError, RecursionError, MismatchError


def sort_keys(text: str, example: Any) -> list[bytes]:
    """Return what a text may mean among values of the kind of an example, which is no tuple."""
    kind = sort_key(example)[0]
    found: list[bytes] = []
    if isinstance(example, enum.Enum):
        members = type(example).__members__.items()
        found += (sort_key(it) for name, it in members if text == name or is_member(text, it))
    # A text is taken as it is, and anything else may have the quotes of JSON.
    quoted = None if kind == Kind.TEXT else _json(text)
    for read in _READERS.get(kind, ()):
        with contextlib.suppress(*_INVALID):
            found.append(sort_key(read(quoted if text[:1] == '"' and quoted else text)))
    return [it for it in found if it[0] == kind]


def in_quotes(text: str) -> list[bytes]:
    """Return the sort key of a `str` in the quotes of JSON, or nothing."""
    with contextlib.suppress(*_INVALID):
        if text.startswith('"'):
            return [sort_key(json.loads(text))]
    return []


def is_member(text: str, member: enum.Enum) -> bool:
    """Return whether a text is the name or the value of a member."""
    shown = plain_json(member)
    if text in {member.name, str(member.value), shown, _json(shown) if shown[0] == '"' else shown}:
        return True
    return shown[0] in "[{" and _json(text) == _json(shown)


def parts(text: str) -> list[str] | None:
    """Return the text of each part of a tuple; `None` for any other text."""
    match _json(text):
        case list(items) | {"$tuple": list(items)}:
            pass
        case {"$instance": {"kind": "namedtuple", "fields": dict(fields)}}:
            items = list(fields.values())
        case _:
            return None
    return [it if isinstance(it, str) else json.dumps(it) for it in items]


def typed(text: str) -> list[bytes]:
    """Return the sort key of JSON that names its type, such as `{"$bytes": "ff"}`, or nothing."""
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
    """Return how a value of the kind of an example is written."""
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
    """Return `None` for a text that is no JSON. Numbers with a fraction keep their digits."""
    try:
        return json.loads(text, parse_float=str)
    except (ValueError, RecursionError):
        return None


def _exact(text: str) -> int | decimal.Decimal:
    return int(text, 16) if re.match("-?0x", text) else decimal.Decimal(text)


def _float(text: str) -> float:
    """Refuse a whole number that no `float` is written as. It would find a neighbour."""
    exact = decimal.Decimal(text)
    number = float(exact)
    is_whole = exact == exact.to_integral_value()
    if is_whole and decimal.Decimal(repr(number)) != exact:
        raise ValueError(text)
    return number


def _word(meanings: dict[str, Any]) -> Callable[[str], Any]:
    return lambda text: meanings[text.lower()]


def _base64(text: str) -> bytes:
    # A `+` arrives as a space, unless the client has escaped it.
    return base64.b64decode(text.replace(" ", "+"), validate=True)


def _iso(cls: Any) -> Callable[[str], Any]:
    def read(text: str) -> Any:
        # The same happens to the `+` of an offset.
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
