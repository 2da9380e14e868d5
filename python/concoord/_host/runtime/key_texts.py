"""Converts search values that arrive as strings, from a URL or a command line, to index keys.

The string `42` may mean a number or a `str`. Attributes need no type annotations, so this module
takes the types from the stored entries. Each entry has a *sort key*, a byte string whose first byte
gives the *kind* of the value, such as number, text or date. So one read per kind finds an example
of each kind that is stored. The same works for each later attribute and each element of a tuple,
among the entries that share the values before it. `text_forms.py` then parses the string as each of
those kinds.

If a string matches stored keys of several kinds, the search finds the objects for all of them. Only
`null` is refused if it matches both `None` and another value, since `None` means a missing value.
"""

from __future__ import annotations

import contextlib
import datetime
import functools
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules
from concoord._base.index import keeps_none_at
from concoord._base.search import ranges_max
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
"""No key has more elements than this, so a longer tuple can't match."""

_NULL = "null"
_TUPLE = bytes([Kind.TUPLE])
_TUPLE_END = b"\0"


class Range(NamedTuple):
    """A range of index entries: the sort keys from `prefix + start` up to `prefix + stop`."""

    prefix: bytes
    start: bytes
    stop: bytes


class _Place(NamedTuple):
    """A position inside the keys of an index, among the entries that share all earlier values."""

    prefix: bytes
    """The bytes that precede this position in the sort keys of those entries."""
    path: tuple[int, ...]
    """The number of the attribute, followed by the position in each nested tuple."""


def ranges(index: Index, search: Search, entries: RecordRange) -> list[Range]:
    """Return the sorted ranges of entries for a search whose values are strings.

    Raise `ValueError` for a string that can't be parsed as any kind of stored key.
    """
    reader = _Reader(index, entries)
    prefixes = [b""]
    limit = MEANINGS_MAX
    for number, given in enumerate(search.values):
        if given == []:
            return []
        if type(given) is list:
            limit = ranges_max()
        texts = dict.fromkeys(given) if type(given) is list else [given]
        places = [_Place(it, (number,)) for it in prefixes]
        found = [it for text in texts for it in reader.values(text, places)]
        prefixes = reader.narrowed(found, limit)
    places = [_Place(it, (len(search.values),)) for it in sorted(prefixes)]
    if search.prefix is not None and rules.current.refuses_mixed_keys:
        reader.check_prefix(places)
    return [
        Range(
            it.prefix,
            b"" if search.start is None else reader.bound(search.start, it),
            END if search.stop is None else reader.bound(search.stop, it),
        )
        for it in places
    ]


class _Reader:
    """Converts the strings of one search to sort keys, by looking at the stored entries."""

    def __init__(self, index: Index, entries: RecordRange) -> None:
        self._index = index
        self._entries = entries
        # Cache these reads, because each string of an `any_of` needs the same examples.
        self._examples = functools.cache(self._read_examples)
        self._members = functools.cache(lambda place: list(self._read_members(place)))

    def values(self, text: str, places: list[_Place]) -> list[bytes]:
        """Return the sort keys that `text` may mean, each appended to the prefix of its place.

        A place is a position inside the keys of the index. Its prefix encodes the earlier values.
        """
        found = [it.prefix + key for it in places for key in self._meanings(text, it)]
        if text == _NULL and keeps_none_at(self._index, places[0].path[0]):
            of_none = [it.prefix + index_key((None,)) for it in places]
            has_both = any(map(self._has, found)) and any(map(self._has, of_none))
            if has_both and rules.current.refuses_mixed_keys:
                raise ValueError(
                    f"{self._name(places[0])} has both None and the text 'null' or an infinite "
                    "float, which a URL or a command can't tell apart: search in Python"
                )
            found += of_none
        if not found:
            raise self._refusal(text, places[0])
        return found

    def bound(self, text: str, place: _Place) -> bytes:
        """Return the sort key for a `start` or `stop` string. Refuse an ambiguous string."""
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
        # For numbers, take the smallest reading. A `float` and a `Decimal` that are written with
        # these digits then both count as at or above the bound.
        return min(found) if found[0][0] == Kind.NUMBER else [*stored, *found][0]

    def check_prefix(self, places: list[_Place]) -> None:
        """Refuse a search by prefix if the stored keys at these places include no string."""
        examples = [it for place in places for it in self._examples(place)]
        if not any(isinstance(it, str) for it in examples):
            raise ValueError(
                f"a prefix selects only texts, but {self._name(places[0])} has values such as "
                f"{examples[0]!r:.80}: use start and stop"
            )

    def narrowed(self, prefixes: list[bytes], limit: int = MEANINGS_MAX) -> list[bytes]:
        """Return the prefixes with which some stored entry begins.

        If no entry matches, keep the first prefix, so that the search runs and finds nothing.
        """
        stored = [it for it in dict.fromkeys(prefixes) if self._has(it)]
        if len(stored) > limit:
            raise ValueError("the texts stand for too many keys: search in Python")
        return stored or prefixes[:1]

    def _meanings(self, text: str, place: _Place) -> list[bytes]:
        """Return the sort keys that a string may mean, for each kind stored at this place.

        A kind is a group of types that sort together. A place is a position in the index's keys.
        """
        if len(text) > TEXT_CHARS_MAX:
            return []
        found = []
        for example in self._examples(place):
            if isinstance(example, tuple):
                found += self._tuples(text_forms.parts(text), place)
            else:
                found += text_forms.sort_keys(text, example)
            if sort_key(example)[0] == Kind.MEMBER:
                # The stored members may belong to several enum classes, so check them one by one.
                members = self._members(place)
                found += (sort_key(it) for it in members if text_forms.is_member(text, it))
        # A quoted string such as `"42"` is also parsed as other kinds, without its quotes. In that
        # case, try it as a `str` without the quotes, too.
        if any(it[0] != Kind.TEXT for it in found):
            found += (it for it in text_forms.in_quotes(text) if self._has(place.prefix + it))
        # JSON that names its type, such as `{"$int": "7"}`, means that type. Keep any other reading
        # of it only if such a key is stored.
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
        """Parse a date as midnight in UTC, if the stored keys are datetimes with a time zone."""
        with contextlib.suppress(ValueError):
            day = datetime.date.fromisoformat(text)
            key = sort_key(datetime.datetime.combine(day, datetime.time(), datetime.UTC))
            if any(sort_key(it)[0] == key[0] for it in self._examples(place)):
                return [key]
        return []

    def _read_examples(self, place: _Place) -> list[Any]:
        """Return one stored value of each kind that occurs at this position in the keys.

        If nothing is stored, return a `str`. The search finds nothing then, whatever the kind.
        """
        keys = list(self._one_of_each_kind(place.prefix))
        if not keys and len(place.path) == 1:
            # No entry has the earlier values. Take the first entry of the index as an example, so
            # that an invalid string is still reported.
            keys = self._first(b"", END)
        values = (self._value(key, place) for key in keys)
        return [it for it in values if it is not None] or [""]

    def _one_of_each_kind(self, prefix: bytes) -> Iterator[bytes]:
        # Start after `None`. That also skips the tuples that end before this position.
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
