"""Converts a text from the command line or a form to the type of the value that it replaces.

The text may be anything that the state or the history shows for a value. It can name only a class
of the present value, a standard type, or an enum in the module of the hosted class.
"""

from __future__ import annotations

import collections
import contextlib
import datetime
import decimal
import enum
import pathlib
import re
import uuid
from typing import TYPE_CHECKING, Any

from concoord._base.paths import storage_of
from concoord._host.editing import conversion, notation, parts, single_texts
from concoord._host.editing.conversion import ANY, Model
from concoord._host.editing.notation import Group, Node, Word
from concoord._host.json.errors import MismatchError
from concoord._host.state.state_tree import TEXT_CHARS, stable_text

if TYPE_CHECKING:
    from collections.abc import Mapping

_CONSTANTS = {
    "None": None,
    "null": None,
    "True": True,
    "true": True,
    "False": False,
    "false": False,
}

_SELF_EVIDENT: dict[type, str] = {
    int: r"-?(0|[1-9][0-9]*|0x[0-9a-f]+)",
    float: r"-?([0-9]+\.[0-9]+|[0-9.]+[eE][-+]?[0-9]+|inf|nan)",
    complex: r"[-+0-9.e]+j",
    datetime.date: r"[0-9]{4}-[0-9]{2}-[0-9]{2}",
    datetime.datetime: r"[0-9]{4}-[0-9]{2}-[0-9]{2}[T ].+",
    datetime.timedelta: r".+ days?, .+",
    uuid.UUID: r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
}
"""The words whose type is clear without a present value."""

_OF_INTEGERS = datetime.date, datetime.time, datetime.datetime, datetime.timedelta, range

_STANDARD: dict[str, Any] = {
    it.__name__: it
    for it in (
        *(list, tuple, set, frozenset, dict, collections.deque, collections.OrderedDict),
        *(collections.Counter, decimal.Decimal, uuid.UUID, pathlib.PosixPath, complex, bytes),
        *(float, *_OF_INTEGERS),
    )
}

_EXAMPLES: dict[type, str] = {
    list: "a list such as ['a', 'b']",
    collections.deque: "a list such as ['a', 'b']",
    tuple: "a tuple such as ('a', 'b')",
    set: "a set such as {'a', 'b'}",
    frozenset: "a set such as {'a', 'b'}",
    dict: "a dict such as {'a': 1}",
    collections.OrderedDict: "a dict such as {'a': 1}",
    bytes: "bytes such as b'ab'",
    bytearray: "bytes such as b'ab'",
    range: "a range such as range(0, 10)",
    type(None): "a value such as 'a text', 42, True, 2030-06-01 or Decimal('1.50')",
}

_NUMBERS = Model([0, 0.0])
"""The model for the arguments of a form such as `complex(1, 0.5)`."""

_NO_NAMES: Mapping[str, Any] = {}


class _FractionError(MismatchError):
    """Nothing tells whether a number is a float or a decimal."""


def spells_none(text: str) -> bool:
    """Return whether the notation reads a text as `None`."""
    return _CONSTANTS.get(text.strip(), text) is None


def convert(
    text: str,
    present: Any,
    names: Mapping[str, Any] = _NO_NAMES,
    *,
    change_type: bool = False,
    declared: type | None = None,
) -> Any:
    """Return the value that a text spells, in the type of `present`, or raise `MismatchError`.

    `names` are the global names of the hosted class's module. With `change_type`, a text that
    spells no value of the present type may spell another value, and is otherwise a `str`.
    `declared` stands in for the type of a present `None`.
    """
    if declared is not None and spells_none(text):
        return None
    cls = declared or parts.stored_type(present)
    is_shortened = text.endswith("…") and len(text) > TEXT_CHARS
    if is_shortened and (cls is not str or text.startswith(("'", '"'))):
        raise MismatchError("expected the whole value, but this text was shortened with …")
    if cls is str:
        return _text(text)
    refusal = MismatchError(_advice(present))
    # A path could have any text, so `None` and `PosixPath('a')` must not count as paths.
    is_notation = isinstance(present, pathlib.PurePath) and re.fullmatch(r"None|\w+Path\(.*", text)
    if single_texts.has_text(cls) and not is_notation:
        try:
            return single_texts.read(text, cls, present)
        except MismatchError as error:
            refusal = error
    model = Model([present]) if declared is None else Model.of_type(declared)
    try:
        value = _Reader(names).read(notation.parse(text), model)
    except _FractionError:
        raise
    except MismatchError as error:
        if change_type and not re.search(r"""[][(){}<'"]""", text):
            return text
        raise (error if _is_about_part(error) else refusal) from None
    try:
        return conversion.exact(value, model)
    except MismatchError as error:
        if change_type:
            return value
        raise (error if _is_about_part(error) else refusal) from None


def _is_about_part(error: MismatchError) -> bool:
    return any(keys for keys, _ in error.flaws)


def _text(text: str) -> str:
    """Return a text as it is, unless it is exactly what the state shows for another text."""
    with contextlib.suppress(UnicodeError):
        if notation.QUOTED.fullmatch(text) and repr(inner := notation.unquoted(text)) == text:
            return inner
    return text


def _advice(present: Any) -> str:
    cls = parts.stored_type(present)
    if storage_of(cls).is_open and (names := parts.attributes_of(present)):
        return f"expected {cls.__name__}({', '.join(f'{it}=...' for it in names):.400})"
    if example := _EXAMPLES.get(parts.container_of(cls) or cls):
        return f"expected {example}"
    return f"no text spells a value of type {cls.__name__}: use concoord.edit in Python"


def _check_pairs(node: Group, cls: type) -> None:
    """Refuse a form such as `Counter(items={'a': 1})`, whose names would become items."""
    is_container = parts.container_of(cls) is not None and not storage_of(cls).positions
    if is_container and node.pairs and (node.has_names or not issubclass(cls, dict)):
        raise ValueError


class _Reader:
    """Gives types to the tree of a text. A model decides only where the text leaves a choice."""

    def __init__(self, names: Mapping[str, Any]) -> None:
        self._names = names

    def read(self, node: Node, model: Model) -> Any:
        if isinstance(node, Word):
            return self._word(node.text, model)
        if not isinstance(node, Group):
            return node
        name = node.name.removeprefix("datetime.")
        present = next((it for it in model.examples if it.__name__ == name), None)
        cls = present or _STANDARD.get(name)
        if cls is None:
            raise MismatchError(f"only concoord.edit in Python can create this {name:.100}")
        try:
            if not storage_of(cls).is_open:
                return self._single(node, cls, model)
            _check_pairs(node, cls)
            value = self._mapping(node, model) if node.pairs else self._sequence(node, cls, model)
            if not value and issubclass(cls, dict):
                value = {}
            if cls in (list, tuple, set, dict) or present is None:
                return cls(value)
        except (TypeError, ValueError, OverflowError):
            raise MismatchError(f"this is no valid {name}") from None
        return conversion.converted(value, cls, model)

    def _word(self, text: str, model: Model) -> Any:
        if text in _CONSTANTS:
            return _CONSTANTS[text]
        evident = [it for it, pattern in _SELF_EVIDENT.items() if re.fullmatch(pattern, text)]
        if float in evident and not model.examples and not text.endswith(("inf", "nan")):
            number = f"{text:.100}"
            raise _FractionError(
                f"no present value or annotation tells the type of {number}: write "
                f"Decimal({number}) or float({number})"
            )
        named = self._names.get(text.partition(".")[0]) if "." in text else None
        if isinstance(named, enum.EnumType):
            evident.append(named)
        present = sorted(
            filter(single_texts.has_text, model.examples), key=lambda it: it not in evident
        )
        refusal = MismatchError("a text needs quotes")
        for classes in present, evident:
            found = []
            for cls in classes:
                try:
                    found.append(single_texts.read(text, cls, model.examples.get(cls)))
                except MismatchError as error:
                    refusal = error
            if found:
                # Beside floats and decimals, only a decimal is shown as `1.10`.
                return next((it for it in found if stable_text(it) == text), found[0])
        raise refusal

    def _mapping(self, node: Group, model: Model) -> dict[Any, Any]:
        found = {}
        for position, (key_node, value_node) in enumerate(node.pairs):
            key = self._part(position, key_node, model.keys)
            if key in found:
                raise MismatchError(((key,), "this key is given twice"))
            found[key] = self._part(key, value_node, model.at(key))
        return found

    def _sequence(self, node: Group, cls: type, model: Model) -> Any:
        match node.items:
            case [Group("list") as inner] if cls is collections.deque:
                return self.read(inner, model)
            # In `deque([1], 2)`, the second argument is no item.
            case [_, *_] if cls is collections.deque:
                raise ValueError
            # Python writes `frozenset({1, 2})`, where the state shows `frozenset(1, 2)`.
            case [Group("list" | "set" | "dict" as name) as inner] if cls not in (list, tuple) and (
                _STANDARD[name] not in model.items.examples
            ):
                return self.read(inner, model)
        count = len(node.items)
        return [self._part(at, it, model.item(at, count)) for at, it in enumerate(node.items)]

    def _part(self, key: object, node: Node, model: Model) -> Any:
        try:
            return self.read(node, model)
        except MismatchError as error:
            raise error.within(key) from None

    def _single(self, node: Group, cls: Any, model: Model) -> Any:
        """Read a form such as `Decimal('1.10')` or `timedelta(days=1)`."""
        match node.items:
            case [Word(text)] | [str(text)] if single_texts.has_text(cls):
                return single_texts.read(text, cls, model.examples.get(cls))
            case [Word(text)] if cls is bytes:
                return bytes.fromhex(text)
        if cls not in (*_OF_INTEGERS, complex) and (cls is not bytes or node.items):
            raise ValueError
        numbers = [self.read(it, _NUMBERS) for it in node.items]
        named = {self.read(key, ANY): self.read(it, _NUMBERS) for key, it in node.pairs}
        if len(named) < len(node.pairs):
            raise ValueError
        return cls(*numbers, **named)
