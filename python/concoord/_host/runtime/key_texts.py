"""Finds the keys of an index that texts from a URL or a command line stand for.

Attributes need no annotations, so the entries themselves tell the types. Their sort keys begin with
the kind of value, so one read finds an example of each kind. The same holds for each part of a
tuple, after the parts before it. `text_forms.py` reads a text as one kind.

A text may stand for several stored keys, such as `42` for a number and a `str`. It finds them all.
"""

from __future__ import annotations

import contextlib
import datetime
import functools
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base.search import RANGES_MAX
from concoord._concoord import index_key, sort_key
from concoord._host.runtime import text_forms
from concoord._host.runtime.sorted_dict import AFTER_NONE, END
from concoord._values.sort_kinds import Kind

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._base.index import Index
    from concoord._base.search import Search
    from concoord._concoord import RecordRange

TEXT_CHARS_MAX = 16_384
MEANINGS_MAX = 64
MEMBERS_MAX = 1000
PARTS_MAX = 512
"""No key has more parts."""

_NULL = "null"
_TUPLE = bytes([Kind.TUPLE])
_TUPLE_END = b"\0"


class Range(NamedTuple):
    """The entries that begin with a prefix, and continue between two bounds."""

    prefix: bytes
    start: bytes
    stop: bytes


class _Place(NamedTuple):
    """A value in the keys of some entries."""

    prefix: bytes
    """All that precedes it in their sort keys."""
    path: tuple[int, ...]
    """The number of its attribute, and its position in each tuple around it."""


def ranges(index: Index, search: Search, entries: RecordRange) -> list[Range]:
    """Return the ranges of a search in order. Raise `ValueError` for a text that fits no key."""
    reader = _Reader(index, entries)
    prefixes = [b""]
    limit = MEANINGS_MAX
    for number, given in enumerate(search.values):
        if given == []:
            return []
        if type(given) is list:
            limit = RANGES_MAX
        texts = given if type(given) is list else [given]
        places = [_Place(it, (number,)) for it in prefixes]
        found = [it for text in texts for it in reader.values(text, places)]
        prefixes = reader.narrowed(found, limit)
    places = [_Place(it, (len(search.values),)) for it in sorted(prefixes)]
    return [
        Range(
            it.prefix,
            b"" if search.start is None else reader.bound(search.start, it),
            END if search.stop is None else reader.bound(search.stop, it),
        )
        for it in places
    ]


class _Reader:
    """Reads texts for one search."""

    def __init__(self, index: Index, entries: RecordRange) -> None:
        self._index = index
        self._entries = entries
        # Each text of `any_of` needs them.
        self._examples = functools.cache(self._read_examples)
        self._members = functools.cache(lambda place: list(self._read_members(place)))

    def values(self, text: str, places: list[_Place]) -> list[bytes]:
        """Return the prefix of each place, followed by each meaning of the text there."""
        found = [it.prefix + key for it in places for key in self._meanings(text, it)]
        if text == _NULL and self._index.keep_none:
            found += (it.prefix + index_key((None,)) for it in places)
        if not found:
            raise self._refusal(text, places[0])
        return found

    def bound(self, text: str, place: _Place) -> bytes:
        """Return the sort key of a `start` or a `stop`."""
        found = self._meanings(text, place) or self._midnight(text, place)
        if not found or text == text_forms.INFINITE:
            raise self._refusal(text, place)
        stored = [it for it in found if self._has(place.prefix + it)]
        if len({it[0] for it in found}) > 1:
            found = stored
        if len({it[0] for it in found}) != 1:
            raise ValueError(
                f"{self._name(place)} has several types, so the bound {text!r:.80} is ambiguous: "
                'write it as JSON with its type, such as {"$int": "7"}, or search in Python'
            )
        # A `float` and a `Decimal` with these digits are then on the same side of the bound.
        return min(found) if found[0][0] == Kind.NUMBER else [*stored, *found][0]

    def narrowed(self, prefixes: list[bytes], limit: int = MEANINGS_MAX) -> list[bytes]:
        """Return those that entries have. If there is none, any one finds nothing as well."""
        stored = [it for it in dict.fromkeys(prefixes) if self._has(it)]
        if len(stored) > limit:
            raise ValueError("the texts stand for too many keys: search in Python")
        return stored or prefixes[:1]

    def _meanings(self, text: str, place: _Place) -> list[bytes]:
        """Return the sort keys that a text may stand for, among the kinds at a place."""
        if len(text) > TEXT_CHARS_MAX:
            return []
        found = []
        for example in self._examples(place):
            if isinstance(example, tuple):
                found += self._tuples(text_forms.parts(text), place)
            else:
                found += text_forms.sort_keys(text, example)
            if sort_key(example)[0] == Kind.MEMBER:
                # They may be of several classes.
                members = self._members(place)
                found += (sort_key(it) for it in members if text_forms.is_member(text, it))
        # Other kinds accept the quotes of JSON, so try the `str` without them, too.
        if any(it[0] != Kind.TEXT for it in found):
            found += (it for it in text_forms.in_quotes(text) if self._has(place.prefix + it))
        # A text that names its type is a `str` only if such a one is stored.
        if typed := text_forms.typed(text):
            found = [*typed, *(it for it in found if self._has(place.prefix + it))]
        return list(dict.fromkeys(found))

    def _tuples(self, parts: list[str] | None, place: _Place) -> list[bytes]:
        if parts is None or len(parts) > PARTS_MAX:
            return []
        prefixes = [place.prefix + _TUPLE]
        for position, part in enumerate(parts):
            places = [_Place(it, (*place.path, position)) for it in prefixes]
            found = [it.prefix + key for it in places for key in self._meanings(part, it)]
            prefixes = self.narrowed(found)
        return [it.removeprefix(place.prefix) + _TUPLE_END for it in prefixes]

    def _midnight(self, text: str, place: _Place) -> list[bytes]:
        """Read a date as the beginning of that day in UTC, among times with a zone."""
        with contextlib.suppress(ValueError):
            day = datetime.date.fromisoformat(text)
            key = sort_key(datetime.datetime.combine(day, datetime.time(), datetime.timezone.utc))
            if any(sort_key(it)[0] == key[0] for it in self._examples(place)):
                return [key]
        return []

    def _read_examples(self, place: _Place) -> list[Any]:
        """Return a stored value of each kind. Without one, any kind finds nothing."""
        keys = list(self._one_of_each_kind(place.prefix))
        if not keys and len(place.path) == 1:
            # If the earlier values find nothing, any entry still shows what is valid.
            keys = self._first(b"", END)
        values = (self._value(key, place) for key in keys)
        return [it for it in values if it is not None] or [""]

    def _one_of_each_kind(self, prefix: bytes) -> Iterator[bytes]:
        # This also skips the tuples that end here.
        start = prefix + AFTER_NONE
        while found := self._first(start, prefix + END):
            yield found[0]
            start = prefix + bytes([found[0][len(prefix)] + 1])

    def _read_members(self, place: _Place) -> Iterator[Any]:
        start = place.prefix + bytes([Kind.MEMBER])
        stop = place.prefix + bytes([Kind.MEMBER + 1])
        for _ in range(MEMBERS_MAX):
            if not (found := self._first(start, stop)):
                return
            member = self._value(found[0], place)
            yield member
            start = place.prefix + sort_key(member) + END

    def _value(self, key: bytes, place: _Place) -> Any:
        value = self._entries.peek(key)[1]
        for position in place.path:
            value = value[position]
        return value

    def _refusal(self, text: str, place: _Place) -> ValueError:
        expected = " or ".join(map(text_forms.described, self._examples(place)))
        return ValueError(f"{self._name(place)} must be {expected}, not {text!r:.80}")

    def _name(self, place: _Place) -> str:
        return self._index.attributes[place.path[0]]

    def _has(self, prefix: bytes) -> bool:
        return bool(self._first(prefix, prefix + END))

    def _first(self, start: bytes, stop: bytes) -> list[bytes]:
        return self._entries.scan(start, stop, is_reverse=False, count=1)
