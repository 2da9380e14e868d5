"""Parses the notation in which the state and the history show values. Nothing is evaluated.

The notation is close to Python's literals, but also has words without quotes, such as `2030-06-01`,
and forms such as `set('a', 'b')`. The type of a word depends on the value that it replaces, so the
result is a tree, to which `typed_texts.py` gives types.
"""

from __future__ import annotations

import contextlib
import json
import re
from typing import NamedTuple

from concoord._host.editing.single_texts import DURATION
from concoord._host.json.errors import MismatchError

_ESCAPE = r"""\\(?:[\\'"abfnrtv]|x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8})"""

QUOTED = re.compile(rf"""'(?:[^'\\]|{_ESCAPE})*+'|"(?:[^"\\]|{_ESCAPE})*+\"""")
"""A text in quotes."""

_TIME = (
    r"(?:[0-9]{4}-[0-9]{2}-[0-9]{2}[T ])?[0-9]{2}:[0-9]{2}:[0-9.]+"
    r"(?:Z|[-+][0-9:]{4,7}[0-9])?(?:\[[\w/+-]+\])?"
)

_TOKEN = re.compile(
    rf"""\s*+(?:(?P<quoted>b?(?:{QUOTED.pattern}))|(?P<mark>[][(){{}}<>,:=])"""
    rf"""|(?P<word>{_TIME}|{DURATION}|[^][(){{}}<>,:='"\s]+))"""
)

_DEPTH_MAX = 50

_CLOSING = {"[": "]", "(": ")", "{": "}"}


class Word(NamedTuple):
    """A value without quotes, such as `1.10` or `Plan.PRO`."""

    text: str


class Group(NamedTuple):
    """A container, or a name with parentheses such as `Seat(row=1)`."""

    name: str
    """For brackets without a name: `list`, `tuple`, `set` or `dict`."""
    items: list[Node]
    pairs: list[tuple[Node, Node]]
    """The keys and values of a mapping, or the names and values of fields."""
    has_names: bool
    """Whether a pair is written as `name=value`."""


Node = Word | Group | str | bytes


class NotationError(MismatchError):
    """A text is not written in the notation."""


def parse(text: str) -> Node:
    """Return the tree of a text."""
    parser = _Parser(text.strip())
    node = parser.value(0)
    if not parser.is_at_end():
        raise NotationError
    return node


def unquoted(quoted: str) -> str:
    """Return the text that a match of `QUOTED` spells."""
    # Only JSON writes one character as two escapes.
    with contextlib.suppress(ValueError):
        return str(json.loads(quoted))
    return quoted[1:-1].encode("latin-1", "backslashreplace").decode("unicode_escape")


class _Parser:
    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 0

    def is_at_end(self) -> bool:
        return self._position == len(self._text)

    def value(self, depth: int) -> Node:
        token = _TOKEN.match(self._text, self._position)
        if token is None or depth > _DEPTH_MAX:
            raise NotationError
        self._position = token.end()
        if quoted := token["quoted"]:
            try:
                text = unquoted(quoted.removeprefix("b"))
                return text.encode("latin-1") if quoted.startswith("b") else text
            except UnicodeError:
                raise NotationError from None
        if word := token["word"]:
            return self._group(word, "(", depth) if self._skip("(") else Word(word)
        if token["mark"] == "<":
            return self._member(depth)
        if token["mark"] not in _CLOSING:
            raise NotationError
        return self._group("", token["mark"], depth)

    def _member(self, depth: int) -> Node:
        """Parse the rest of `<Plan.PRO: 'pro'>`, and return only the name."""
        name = self.value(depth + 1)
        self._require(":")
        self.value(depth + 1)
        self._require(">")
        return name

    def _group(self, name: str, opening: str, depth: int) -> Node:
        items: list[Node] = []
        pairs: list[tuple[Node, Node]] = []
        has_comma, has_names = True, False
        while not self._skip(_CLOSING[opening]):
            if not has_comma:
                raise NotationError
            first = self.value(depth + 1)
            if self._skip(":"):
                pairs.append((first, self.value(depth + 1)))
            elif name and isinstance(first, Word) and self._skip("="):
                pairs.append((first.text, self.value(depth + 1)))
                has_names = True
            else:
                items.append(first)
            has_comma = self._skip(",")
        if pairs and (items or not (name or opening == "{")):
            raise NotationError
        if not name and opening == "(" and len(items) == 1 and not has_comma:
            return items[0]
        unnamed = {"[": "list", "(": "tuple", "{": "set" if items else "dict"}
        return Group(name or unnamed[opening], items, pairs, has_names)

    def _skip(self, mark: str) -> bool:
        token = _TOKEN.match(self._text, self._position)
        if token is None or token["mark"] != mark:
            return False
        self._position = token.end()
        return True

    def _require(self, mark: str) -> None:
        if not self._skip(mark):
            raise NotationError
