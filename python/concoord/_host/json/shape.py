"""What is known about an annotation, and the shapes of single values.

A value arrives as JSON, except for the parts that the client wrote in a form with `$`. Those have
their Python types already.
"""

from __future__ import annotations

import base64
import datetime
import decimal
import enum
import json
import math
import re
import uuid
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules
from concoord._base.duration import to_seconds
from concoord._concoord import plain_json
from concoord._host.json.errors import MismatchError
from concoord._host.json.schemas import Schema, expected, type_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

Memo = dict[tuple[int, str], tuple[Any, Any]]
"""The values of one call that a named shape has read, each with its result or `MismatchError`.

It also has the floats whose text is known, each with that text.
"""

_FLOAT_TEXT = "text"
"""Takes the place of a shape's name in the keys of a `Memo`."""


class Shape(NamedTuple):
    """How to read the values of an annotation, and their schemas."""

    read: Callable[[Any, Memo], Any]
    """Returns the value of the annotated type, or raises `MismatchError`."""
    argument: Schema
    result: Schema
    native: tuple[type, ...] = ()
    """The types of values that agree with the annotation as they are, the closest first."""

    def read_at(self, key: object, value: Any, memo: Memo) -> Any:
        """Read a value that a larger one has under a key."""
        try:
            return self.read(value, memo)
        except MismatchError as error:
            raise error.within(key) from None


def note_float_texts(value: Any, texts: Any, memo: Memo) -> None:
    """Remember how the floats in a value were written. `json_mark.rs` describes `texts`."""
    if type(value) is float and type(texts) is str:
        memo[id(value), _FLOAT_TEXT] = value, texts
    elif type(value) in {list, dict}:
        for key, inner in texts.items():
            note_float_texts(value[key], inner, memo)


def float_text(value: float, memo: Memo) -> str | None:
    """Return how a float was written, if its shortest text has other digits."""
    found = memo.get((id(value), _FLOAT_TEXT))
    return None if found is None else str(found[1])


ANY = Shape(lambda value, _: value, {}, {})

_DURATION = (
    r"([-+]?)P(?=.)(?:(\d+)Y)?(?:(\d+)W)?(?:(\d+)D)?"
    r"(?:T(?=.)(?:(\d+)H)?(?:(\d+)M)?(?:(\d+)(?:[.,](\d+))?S)?)?"
)

_SMALL_Z = r"(:\d\d(?:[.,]\d+)?)z$"


def _single(cls: type, what: str, schema: Schema, **parsers: Callable[[Any], Any]) -> Shape:
    """Return the shape of a class whose values a parser creates from each of these JSON types."""

    def read(value: Any, _: Memo) -> Any:
        if isinstance(value, cls) and (cls is bool or not isinstance(value, bool)):
            return value
        parse = parsers.get(type_of(value) or "")
        if parse is None:
            raise MismatchError(expected(what, value))
        try:
            return parse(value)
        except (ValueError, TypeError, ArithmeticError):
            message = f"expected {what}"
            raise MismatchError(message) from None

    return Shape(read, schema, schema, (cls,))


def _text(cls: type, what: str, form: str, parse: Callable[[str], Any]) -> Shape:
    return _single(cls, what, {"type": "string", "format": form}, string=parse)


def _int(number: float) -> int:
    """Return the int that equals a float. A large float has lost digits of its text."""
    if abs(number) >= 2**53:
        raise ValueError(number)
    return int(number)


def _float(number: int) -> float:
    """Return the float that equals an int, or else the int, which Python accepts in its place."""
    return float(number) if abs(number) <= 2**53 else number


def _iso(text: str) -> str:
    """Return a time with a capital `Z`. RFC 3339 also allows `z`, but Python does not."""
    return re.sub(_SMALL_Z, r"\1Z", text)


def _duration(text: str) -> datetime.timedelta:
    found = re.fullmatch(_DURATION, text[:200])
    if found is None or found.end() < len(text):
        return _timedelta(text)
    years, weeks, days, hours, minutes, seconds = (int(it or 0) for it in found.groups()[1:7])
    microseconds = int(f"{found[8] or '':0<6.6}")
    whole = datetime.timedelta(365 * years + days, seconds, microseconds, 0, minutes, hours, weeks)
    return -whole if found[1] == "-" else whole


def _timedelta(duration: str | float) -> datetime.timedelta:
    return datetime.timedelta(seconds=to_seconds("", duration))


def _decimal(value: str | float) -> decimal.Decimal:
    number = decimal.Decimal(str(value))
    # A float keeps 15 digits of its text. With more, it may be another number than was sent.
    is_rounded = isinstance(value, float) and float(f"{value:.15g}") != value
    if is_rounded or not number.is_finite():
        raise ValueError(value)
    return number


def _complex(parts: list[float]) -> complex:
    real, imaginary = parts
    return complex(real, imaginary)


_BYTES = _single(
    bytes,
    "bytes in Base64",
    {"type": "string", "contentEncoding": "base64"},
    string=lambda text: base64.b64decode(text, validate=True),
)

_DECIMAL = _single(
    decimal.Decimal,
    'a decimal such as "1.50"',
    {"type": ["string", "number"], "format": "decimal"},
    string=_decimal,
    integer=_decimal,
    number=_decimal,
)


def _read_decimal(value: Any, memo: Memo) -> Any:
    """Return a `Decimal` with the digits that the client has written, also for a number."""
    is_number = type(value) is float and math.isfinite(value)
    if not is_number or not rules.current.keeps_decimal_digits:
        return _DECIMAL.read(value, memo)
    number = _DECIMAL.read(float_text(value, memo) or repr(value), memo)
    # A client that holds more digits in a float has probably rounded them already.
    if number != decimal.Decimal(f"{value:.15g}"):
        message = 'a number may have 15 digits: write a longer decimal in quotes, as in "1.50"'
        raise MismatchError(message)
    return number


SINGLE: dict[type, Shape] = {
    type(None): _single(type(None), "null", {"type": "null"}),
    bool: _single(bool, "a boolean", {"type": "boolean"}),
    int: _single(int, "an integer", {"type": "integer"}, integer=_int),
    float: _single(float, "a number", {"type": "number"}, integer=_float)._replace(
        native=(float, int)
    ),
    complex: _single(
        complex,
        "two numbers",
        {"type": "array", "items": {"type": "number"}, "minItems": 2, "maxItems": 2},
        array=_complex,
        integer=complex,
        number=complex,
    ),
    str: _single(str, "a string", {"type": "string"}),
    bytes: _BYTES,
    bytearray: _BYTES._replace(read=lambda value, memo: bytearray(_BYTES.read(value, memo))),
    datetime.datetime: _text(
        datetime.datetime,
        "a date and time such as 2026-01-31T10:00:00Z",
        "date-time",
        lambda text: datetime.datetime.fromisoformat(_iso(text)),
    ),
    datetime.date: _text(
        datetime.date, "a date such as 2026-01-31", "date", datetime.date.fromisoformat
    ),
    datetime.time: _text(
        datetime.time,
        "a time such as 10:00:00",
        "time",
        lambda text: datetime.time.fromisoformat(_iso(text)),
    ),
    datetime.timedelta: _single(
        datetime.timedelta,
        'a duration such as "10s", "1h30m" or "P1DT2H30M", or a number of seconds',
        {"type": ["string", "number"], "format": "duration"},
        string=_duration,
        integer=_timedelta,
        number=_timedelta,
    )._replace(result={"type": "string", "format": "duration"}),
    uuid.UUID: _text(uuid.UUID, "a UUID", "uuid", uuid.UUID),
    decimal.Decimal: _DECIMAL._replace(
        read=_read_decimal, result={"type": "string", "format": "decimal"}
    ),
}


def with_units(seconds: Shape) -> Shape:
    """Return a shape for a number of seconds that may also be text such as "10s"."""

    def read(value: Any, memo: Memo) -> Any:
        try:
            number = to_seconds("", value) if type(value) is str else value
        except ValueError:
            message = 'expected a number of seconds, or text such as "10s" or "1h30m"'
            raise MismatchError(message) from None
        return seconds.read(number, memo)

    return seconds._replace(read=read, argument={"anyOf": [seconds.argument, {"type": "string"}]})


def choice(members: Iterable[Any]) -> Shape:
    """Return the shape of a `Literal` or an enum."""
    members = list(members)
    # A value of a `Literal` takes precedence over a member of an enum with the same JSON.
    ordered = sorted(members, key=lambda it: isinstance(it, enum.Enum), reverse=True)
    by_text = {_normal(each): each for each in ordered}

    def read(value: Any, _: Memo) -> Any:
        if isinstance(value, enum.Enum) and any(value is each for each in members):
            return value
        text = _normal(value)
        if text not in by_text:
            message = f"expected {' or '.join(by_text)}"
            raise MismatchError(message)
        return by_text[text]

    values = [json.loads(text) for text in by_text]
    types = list(dict.fromkeys(map(type_of, values)))
    schema = {"type": types[0] if len(types) == 1 else types, "enum": values} if values else {}
    return Shape(read, schema, schema, tuple(dict.fromkeys(map(type, members))))


def flags(cls: type[enum.Flag]) -> Shape:
    """Return the shape of an enum whose members can be combined."""
    known = 0
    for member in cls.__members__.values():
        known |= member.value

    def parse(number: int) -> enum.Flag:
        # A class keeps each combination that it has seen, and some accept any bits.
        if int(number) & ~known:
            raise ValueError(number)
        return cls(int(number))

    return _single(cls, f"a combination of {cls.__name__}", {"type": "integer"}, integer=parse)


def _normal(value: Any) -> str:
    value = value.value if isinstance(value, enum.Enum) else value
    return plain_json(int(value) if type_of(value) == "integer" else value)
