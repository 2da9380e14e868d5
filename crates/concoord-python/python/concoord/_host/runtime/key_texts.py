"""Converts texts from a URL or a command line to the types that the keys of an index have.

Attributes need no annotations, so the entries themselves tell the types. Their sort keys begin with
the kind of value, so one read finds an example of each kind.
"""

from __future__ import annotations

import contextlib
import datetime
import decimal
import enum
import json
import re
import uuid
from typing import TYPE_CHECKING, Any

from concoord._concoord import sort_key
from concoord._duration import to_seconds
from concoord._host.runtime.sorted_dict import END

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._concoord import RecordRange
    from concoord._index import Index, Search

TEXT_CHARS_MAX = 4096


def convert(index: Index, search: Search, entries: RecordRange) -> Search:
    """Return the search with values in place of its texts."""
    values: list[Any] = []

    def meanings(text: str) -> tuple[bytes, dict[bytes, Any]]:
        prefix, at = b"".join(map(sort_key, values)), len(values)
        # If the earlier values find nothing, any entry still shows what is valid.
        keys = [*_one_of_each_kind(entries, prefix)] or _first(entries, b"", END)
        examples = [entries.peek(key)[1][at] for key in keys] or [""]
        if not (found := _meanings(text, examples)):
            expected = " or ".join(map(_described, examples))
            raise ValueError(f"{index.attributes[at]} must be {expected}, not {text!r:.80}")
        return prefix, found

    def ambiguous(text: str, found: list[Any]) -> ValueError:
        return ValueError(
            f"{index.attributes[len(values)]} has several types, so {text!r:.80} may mean "
            f"{found[0]!r:.80} or {found[-1]!r:.80}: search in Python"
        )

    def bound(text: str | None) -> Any:
        if text is None:
            return None
        _, found = meanings(text)
        if len({key[0] for key in found}) > 1:
            raise ambiguous(text, [*found.values()])
        # A `float` and a `Decimal` with these digits are then on the same side of the bound.
        return found[min(found)]

    for text in search.values:
        prefix, found = meanings(text)
        used = [found[it] for it in found if _first(entries, prefix + it, prefix + it + END)]
        if len(used) > 1:
            raise ambiguous(text, used)
        values.append([*used, *found.values()][0])
    return search._replace(values=tuple(values), start=bound(search.start), stop=bound(search.stop))


def _one_of_each_kind(entries: RecordRange, prefix: bytes) -> Iterator[bytes]:
    start = prefix
    while found := _first(entries, start, prefix + END):
        yield found[0]
        start = prefix + bytes([found[0][len(prefix)] + 1])


def _meanings(text: str, examples: list[Any]) -> dict[bytes, Any]:
    """Return the values of these kinds that a text may stand for, by their sort keys."""
    found = {}
    for example in examples if len(text) <= TEXT_CHARS_MAX else ():
        with contextlib.suppress(ValueError, ArithmeticError, RecursionError):
            for value in _parse(text, example):
                if (key := sort_key(value))[0] == sort_key(example)[0]:
                    found[key] = value
    return found


def _parse(text: str, example: Any) -> Iterator[Any]:
    match example:
        case enum.Enum():
            members = type(example).__members__.items()
            yield from (it for name, it in members if text in {name, str(it.value)})
        case str():
            yield text
        case bytes():
            yield bytes.fromhex(text)
        case bool() if text.lower() in {"true", "false"}:
            yield text.lower() == "true"
        case int() | float() | decimal.Decimal():
            exact = decimal.Decimal(text)
            is_whole = exact == exact.to_integral_value() and not isinstance(example, float)
            both = [exact] if is_whole else [exact, float(exact)]
            yield from reversed(both) if isinstance(example, float) else both
        case datetime.date() | datetime.time():
            # The `+` of an offset arrives as a space, unless the client has escaped it.
            text = re.sub(r"(:\d\d(?:\.\d+)?) (?=\d\d:\d\d$)", r"\1+", text)
            yield type(example).fromisoformat(re.sub("Z$", "+00:00", text))
        case datetime.timedelta():
            yield datetime.timedelta(seconds=to_seconds("it", text))
        case uuid.UUID():
            yield uuid.UUID(text)
        case tuple() if isinstance(parts := json.loads(text, parse_float=str), list):
            texts = [it if isinstance(it, str) else json.dumps(it) for it in parts]
            items = [_meanings(it, [kind]) for it, kind in zip(texts, example, strict=False)]
            if all(items) and len(items) == len(parts):
                yield tuple(next(iter(it.values())) for it in items)


def _described(example: Any) -> str:
    if isinstance(example, enum.Enum):
        return f"one of {', '.join(type(example).__members__):.400}"
    if isinstance(example, datetime.date | datetime.time):
        return f"written like {example.isoformat()}"
    forms = {
        str: "a shorter text",
        bytes: "bytes in hexadecimal",
        bool: "true or false",
        datetime.timedelta: "a duration such as 90s",
        uuid.UUID: "a UUID",
        tuple: f"a JSON array for a tuple like {example!r:.200}",
    }
    return next((form for cls, form in forms.items() if isinstance(example, cls)), "a number")


def _first(entries: RecordRange, start: bytes, stop: bytes) -> list[bytes]:
    return entries.scan(start, stop, is_reverse=False, count=1)
