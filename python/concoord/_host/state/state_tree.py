"""Shows a part of the state of an object as a tree. `state_tree.rs` of the core defines the format.

This runs on one replica only, so it must change nothing. It reads values through the methods of
built-in classes, and never through those that a user's class may override: no property, `__repr__`,
`__getattr__`, `__iter__` or `__missing__` runs. Even `isinstance` would read `__class__`. The one
exception: a lookup in a dict, or a walk through an `OrderedDict`, runs `__hash__` and `__eq__` of
its keys. The items of a `SortedDict` are loaded, as the object itself is.
"""

from __future__ import annotations

import array
import collections
import contextlib
import datetime
import decimal
import enum
import itertools
import pathlib
import sys
import types
import uuid
from typing import TYPE_CHECKING, Any

from concoord._base import rules
from concoord._base.paths import storage_of
from concoord._host.runtime.sorted_dict import SortedDict, pairs_at
from concoord._values.lazy_dicts import LAZY_DICTS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

Node = dict[str, Any]

WIDTHS = (100, 20, 10)
"""The most children to show of the node that is opened, of its children, and of theirs."""

NESTED_MAX = 1000
"""The limit for all children below the first level."""

TEXT_CHARS, OPENED_CHARS = 100, 10_000
"""How many characters are shown of a nested string, and of the string that was opened."""

BRIEF_ITEMS, BRIEF_LEVELS = 5, 2
"""The limits of the short text of a container."""

INT_BITS_MAX = 300
"""Larger integers are hexadecimal. The conversion to decimal digits takes quadratic time."""

CONTAINERS = (dict, list, tuple, set, frozenset, collections.deque, array.array, SortedDict)

PYDANTIC_SLOTS = ("__pydantic_extra__", "__pydantic_private__")

_MISSING = object()


def show(value: Any, added: dict[str, Any], path: Sequence[str | int], offset: int) -> Node | None:
    """Return the node at a path, or `None`. `added` are further attributes of the root."""
    tree = _Tree()
    parts = Parts(value, tree.slots, added)
    for step in path:
        tree.ancestors.append(id(value))
        value = parts.find(step)
        if value is _MISSING:
            return None
        parts = Parts(value, tree.slots)
    return tree.node(value, 0, offset, parts)


def stable_text(value: Any) -> str:
    """Return a short text for a value, which is the same on all replicas.

    The results of logged edits contain this text, so a change of its form needs a rule flag.
    """
    return _Tree(is_stable=True).brief(value, BRIEF_LEVELS)


class _Tree:
    """Builds the nodes of one request."""

    def __init__(self, *, is_stable: bool = False) -> None:
        self._is_stable = is_stable
        self.ancestors: list[int] = []
        self.slots: dict[int, list[Any]] = {}
        self._budget = NESTED_MAX

    def node(self, value: Any, level: int, offset: int = 0, parts: Parts | None = None) -> Node:
        node: Node = {"type": _class_name(type(value)), "truncated": False}
        count = TEXT_CHARS if level else OPENED_CHARS
        parts = parts or Parts(value, self.slots)
        if (piece := _piece(value, offset, count)) is not None:
            node["text"], node["size"] = piece
        elif (text := _scalar(value)) is not None:
            return {**node, "text": text}
        elif level and id(value) in self.ancestors:
            return {**node, "text": "<cycle>", "size": parts.size, "truncated": True, "next": 0}
        else:
            node["text"], node["size"] = self.brief(value, BRIEF_LEVELS), parts.size
            self.ancestors.append(id(value))
            node["children"] = self._children(parts, level, offset)
            self.ancestors.pop()
            count = len(node["children"])
        if offset + count < node["size"]:
            node["truncated"], node["next"] = True, offset + count
        return node

    def _children(self, parts: Parts, level: int, offset: int) -> list[Node]:
        width = WIDTHS[level] if level < len(WIDTHS) else 0
        if level:
            width = min(width, self._budget, parts.size)
            self._budget -= width
        children = []
        for position, (key, is_key, child) in enumerate(parts.page(offset, width), offset):
            label = self.brief(key, BRIEF_LEVELS) if is_key else _cut(str(key))
            is_step = type(key) is str and _cut(key) == key and parts.names(key, child)
            step = key if is_step else position
            children.append({"key": label, "step": step, **self.node(child, level + 1)})
        return children

    def brief(self, value: Any, levels: int) -> str:
        if (piece := _piece(value, 0, TEXT_CHARS)) is not None:
            return _cut(piece[0])
        if (text := _scalar(value)) is not None:
            return text
        parts, texts = Parts(value, self.slots, is_stable=self._is_stable), []
        count = BRIEF_ITEMS if levels else 0
        # The order of a set may differ between replicas, so a stable text has all items or none.
        is_sorted = self._is_stable and issubclass(type(value), (set, frozenset))
        if (is_sorted and parts.size > count) or (self._is_stable and type(value) is SortedDict):
            count = 0
        for key, is_key, child in parts.page(0, count):
            label = f"{key:.{TEXT_CHARS}}=" if type(key) is str and not is_key else ""
            label = f"{self.brief(key, levels - 1)}: " if is_key else label
            texts.append(label + self.brief(child, levels - 1))
            if sum(map(len, texts)) > TEXT_CHARS and not is_sorted:
                break
        if is_sorted:
            texts.sort()
        inner = ", ".join(texts + ["…"] * (len(texts) < parts.size))
        cls = type(value)
        if cls is tuple:
            return _cut(f"({inner},)" if parts.size == len(texts) == 1 else f"({inner})")
        if cls is list or cls is dict:
            return _cut(f"[{inner}]" if cls is list else f"{{{inner}}}")
        if cls is collections.deque and rules.current.shows_deques_with_brackets:
            inner = f"[{inner}]"
        return _cut(f"{_class_name(cls)}({inner})")


class Parts:
    """The attributes of a value, followed by its items."""

    def __init__(
        self,
        value: Any,
        slots: dict[int, list[Any]],
        added: dict[str, Any] | None = None,
        *,
        is_stable: bool = False,
    ) -> None:
        """`slots` is a cache, by the ids of classes. `added` are further attributes.

        With `is_stable`, the attributes have a fixed order, and cached properties are left out.
        """
        cls = type(value)
        self._value = value
        self._base: Any = next(
            (base for base in CONTAINERS if type.__subclasscheck__(base, cls)), None
        )
        if id(cls) not in slots:
            slots[id(cls)] = [] if cls is SortedDict else list(_slots(cls))
        self._attributes = [*_attributes(value, slots[id(cls)]), added or {}]
        if is_stable:
            pairs = [it for each in self._attributes for it in dict.items(each)]
            cached = storage_of(cls).cached
            stored = {name: it for name, it in pairs if type(name) is str and name not in cached}
            self._attributes = [{name: stored[name] for name in _in_fixed_order(cls, stored)}]
        self._items = 0 if self._base is None else self._base.__len__(value)
        fields = _class_attribute(cls, "_fields") if self._base is tuple else None
        if type(fields) is tuple and len(fields) == self._items:
            named = zip(fields, tuple.__iter__(value), strict=True)
            self._attributes.insert(0, {key: item for key, item in named if type(key) is str})
            self._base, self._items = None, 0
        self.size = sum(map(dict.__len__, self._attributes)) + self._items

    def page(self, start: int, count: int) -> Iterator[tuple[Any, bool, Any]]:
        """Yield parts: the name, index or key of each, whether that is a key, and its value."""
        start = min(start, self.size)
        for attributes in self._attributes:
            for name, value in itertools.islice(dict.items(attributes), start, start + count):
                count -= 1
                yield name, type(name) is not str, value
            start = max(0, start - dict.__len__(attributes))
        if issubclass(type(self._value), collections.OrderedDict):
            keys = collections.OrderedDict.__iter__(self._value)
            for key in itertools.islice(keys, start, start + count):
                yield key, True, dict.get(self._value, key)
        elif self._base is dict:
            for key, value in itertools.islice(dict.items(self._value), start, start + count):
                yield key, True, value
        elif self._base is SortedDict:
            yield from ((key, True, value) for key, value in pairs_at(self._value, start, count))
        elif self._base is not None:
            if self._base in (list, tuple):
                items = self._base.__getitem__(self._value, slice(start, start + count))
            else:
                items = itertools.islice(self._base.__iter__(self._value), start, start + count)
            for index, value in enumerate(items, start):
                yield index, False, value

    def names(self, step: str, part: Any) -> bool:
        """Return whether the name or key of a part leads to it, and not to another one."""
        return self._base is SortedDict or self.find(step) is part

    def find(self, step: str | int) -> Any:
        """Return the part at a position, or with a name, a key or an index."""
        if isinstance(step, int):
            return next((value for _, _, value in self.page(step, 1)), _MISSING)
        if self._base is SortedDict:
            return _item_named(self._value, step)
        is_dict = self._base is dict
        for named in [*self._attributes, *([self._value] if is_dict else [])]:
            if (found := dict.get(named, step, _MISSING)) is not _MISSING:
                return found
        try:
            number = int(step)
        except ValueError:
            return _MISSING
        if is_dict:
            return dict.get(self._value, number, _MISSING)
        is_index = 0 <= number < self._items
        return self.find(self.size - self._items + number) if is_index else _MISSING


def _item_named(mapping: SortedDict[Any, Any], step: str) -> Any:
    """Return the item whose key is this text, or else the integer that the text spells."""
    for kind in str, int:
        try:
            key = kind(step)
            is_found = key in mapping
        except (TypeError, ValueError):
            # The text is no integer, or the stored keys are of another kind.
            continue
        if is_found:
            return mapping[key]
    return _MISSING


def _in_fixed_order(cls: type, stored: dict[str, Any]) -> list[str]:
    """Return the fields as their class declares them, and then the other attributes by name."""
    fields: list[str] = []
    if rules.current.shows_fields_in_order:
        for listing in "__dataclass_fields__", "__pydantic_fields__", "__match_args__":
            if type(names := _class_attribute(cls, listing)) in (dict, tuple):
                fields += [it for it in names if type(it) is str and it in stored]
    return list(dict.fromkeys([*fields, *sorted(stored)]))


def _attributes(value: Any, slots: list[Any]) -> Iterator[dict[Any, Any]]:
    """Yield the dicts that together have all attributes."""
    own, dicts = {}, []
    for slot in slots:
        with contextlib.suppress(AttributeError):
            content = slot.__get__(value)
            if slot.__name__ not in ("__dict__", *PYDANTIC_SLOTS):
                own[slot.__name__] = content
            elif issubclass(type(content), dict):
                dicts.append(content)
    yield own
    yield from dicts
    if issubclass(type(value), BaseException):
        # It ends with the `__dict__`, if there is one.
        reduced: Any = BaseException.__reduce__(value)
        yield from reduced[2:]


def _slots(cls: type) -> Iterator[Any]:
    """Yield the descriptors that give the slots and the `__dict__` of instances."""
    if issubclass(cls, BaseException):
        yield vars(BaseException)["args"]
    namespaces = list(_namespaces(cls))
    # A class may hide its `__dict__` behind a property.
    dicts = (names.get("__dict__") for names in namespaces)
    is_plain = {id(types.GetSetDescriptorType), id(types.MemberDescriptorType)}
    if not issubclass(cls, LAZY_DICTS):
        yield from itertools.islice((it for it in dicts if id(type(it)) in is_plain), 1)
    for names in reversed(namespaces):
        for name, slot in names.items() if "__slots__" in names else ():
            is_state = name not in ("__dict__", "__pydantic_fields_set__")
            if type(slot) is types.MemberDescriptorType and is_state:
                yield slot


def _piece(value: Any, start: int, count: int) -> tuple[str, int] | None:
    """Return a piece of a text, of bytes or of a huge integer, and the length of the whole."""
    cls = type(value)
    if issubclass(cls, enum.Enum):
        return None
    base: Any
    for base in (str, bytes, bytearray):
        if issubclass(cls, base):
            piece, size = base.__getitem__(value, slice(start, start + count)), base.__len__(value)
            text = repr(piece if base is str else bytes(piece))
            return text + "…" * (start + count < size), size
    if not issubclass(cls, int) or int.bit_length(value) <= INT_BITS_MAX:
        return None
    size = (int.bit_length(value) + 3) // 4
    start = min(start, size)
    digits = min(count, size - start)
    part = (int.__abs__(value) >> 4 * (size - start - digits)) % (1 << 4 * digits)
    prefix = "" if start else "-0x" if int.__lt__(value, 0) else "0x"
    return f"{prefix}{part:0{digits}x}" * (digits > 0) + "…" * (start + digits < size), size


def _scalar(value: Any) -> str | None:
    """Return the text of a value without parts."""
    cls = type(value)
    if value is None or cls is bool or cls is range or cls is pathlib.PosixPath:
        return _cut(repr(value)) if cls is not range or _is_short(value) else "range(…)"
    if issubclass(cls, enum.Enum):
        name = Parts(value, {}).find("_name_")
        return _cut(f"{_class_name(cls)}.{name}") if type(name) is str else None
    if issubclass(cls, (datetime.datetime, datetime.time)):
        return _time(value)
    if issubclass(cls, decimal.Decimal):
        is_short = decimal.Decimal.__sizeof__(value) < OPENED_CHARS
        return _cut(decimal.Decimal.__str__(value)) if is_short else "Decimal(…)"
    if issubclass(cls, type):
        return _class_name(value)
    if cls is types.FunctionType or cls is types.ModuleType:
        return _cut(value.__name__)
    for base, text in _TEXTS:
        if issubclass(cls, base):
            return text(value)
    return str(value) if cls is uuid.UUID else _url(value)


def _url(value: Any) -> str | None:
    """Return the text of a URL of pydantic, which has no attributes. Else return `None`."""
    module = sys.modules.get("pydantic_core")
    if module is None or not rules.current.shows_urls:
        return None
    for base in module.Url, module.MultiHostUrl:
        if issubclass(type(value), base):
            return _cut(f"{_class_name(type(value))}({base.__str__(value)!r})")
    return None


_TEXTS: list[tuple[type, Callable[[Any], str]]] = [
    (int, int.__repr__),
    (float, float.__repr__),
    (complex, complex.__repr__),
    (datetime.date, datetime.date.isoformat),
    (datetime.timedelta, datetime.timedelta.__str__),
]


def _is_short(numbers: range) -> bool:
    return max(map(int.bit_length, (numbers.start, numbers.stop, numbers.step))) < INT_BITS_MAX


def _time(value: Any) -> str:
    base: Any = datetime.datetime if issubclass(type(value), datetime.date) else datetime.time
    zone = base.tzinfo.__get__(value)
    offset = _class_attribute(type(zone), "utcoffset")
    if zone is None or type(offset) is types.MethodDescriptorType:
        return str(base.isoformat(value))
    # The offset would come from code in Python.
    names = ["year", "month", "day"] * (base is datetime.datetime)
    fields = [getattr(base, it).__get__(value) for it in [*names, "hour", "minute", "second"]]
    naive = base(*fields, base.microsecond.__get__(value))
    return f"{naive.isoformat()} in {_class_name(type(zone))}"


def _namespaces(cls: type) -> Iterator[Any]:
    """Yield the attributes of a class and of each base, without the help of its metaclass."""
    for base in vars(type)["__mro__"].__get__(cls):
        yield vars(type)["__dict__"].__get__(base)


def _class_attribute(cls: type, name: str) -> Any:
    return next((names[name] for names in _namespaces(cls) if name in names), None)


def _class_name(cls: type) -> str:
    return _cut(vars(type)["__name__"].__get__(cls))


def _cut(text: str) -> str:
    """Shorten a text, and escape what UTF-8 can't encode."""
    short = text[:TEXT_CHARS].encode(errors="backslashreplace").decode()
    return short + "…" * (len(text) > TEXT_CHARS)
