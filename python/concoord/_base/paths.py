"""Parses a path such as `data.cents`, and follows the path to a value in the state of an object.

Each step of a path is a stored attribute of an instance, or a key of a dict. A step such as `7`
also finds the key that is this integer, unless the dict has the text `"7"` as a key.

A path stays in the object's own record. So a path can end at any value, but can't pass through a
value that other objects or the code may share, such as a class, a function, a module, a member of
an enum or a logger. Neither can a path pass through a reference, a lock or a `SortedDict`.

Values are read through the methods of built-in classes. No property, `__getattr__`, `__getitem__`
or `__missing__` of a user runs, and an attribute of a class is not found. Neither is the value of a
`cached_property`, since a read may have stored that value on only one replica.
"""

from __future__ import annotations

import collections
import copyreg
import enum
import functools
import re
import types
from typing import Any

from concoord.standin import Record

PATH_CHARS_MAX = 1000

MISSING: Any = object()
"""The result for a path that leads to no value."""

PYDANTIC_DICTS = ("__pydantic_extra__", "__pydantic_private__")
"""The slots in which a pydantic model keeps its extra and its private attributes."""

_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,38}")

_OPEN_BASES = (
    object, dict, list, tuple, set, frozenset, collections.deque, collections.OrderedDict,
    collections.defaultdict, collections.Counter, types.SimpleNamespace, Record,
)  # fmt: skip
"""Pickle copies the instances of these classes, and the attributes that a subclass adds."""

_CLOSED_MODULES = re.compile(r"uuid|concoord|concoord\.(_|threadingobject).*")
"""The attributes of these modules' classes, such as `SortedDict`, are not the user's data."""

_FROZEN_MODULES = "concoord._values.frozen", "concoord._values.frozen_instances"
"""A read-only value of these modules is stored as a plain one, so a path treats both alike."""

_COMPILED_CLASS = 1 << 8
"""CPython's flag for a class that is not written in Python."""

_CACHED_CLASSES_MAX = 4096


class Step:
    """One name of a path."""

    __slots__ = ("name", "number")

    def __init__(self, name: str) -> None:
        """Note the integer that the name spells, if there is one."""
        self.name = name
        self.number = int(name) if _INTEGER.fullmatch(name) else None

    def key_in(self, mapping: dict[Any, Any]) -> Any:
        """Return the key of a dict that this step names, or `MISSING`."""
        if dict.__contains__(mapping, self.name):
            return self.name
        if self.number is not None and dict.__contains__(mapping, self.number):
            return self.number
        return MISSING


class Path:
    """A parsed path. Parse a path once, and follow it in any number of objects."""

    __slots__ = ("_first", "_rest", "is_public", "steps", "text")

    def __init__(self, text: str) -> None:
        """Raise `TypeError` or `ValueError` unless the text is a path."""
        check(text)
        self.text = text
        self.steps = tuple(map(Step, text.split(".")))
        self.is_public = not any(step.name.startswith("_") for step in self.steps)
        """Whether no step begins with an underscore."""
        self._first = self.steps[0]
        self._rest = self.steps[1:]

    def follow(self, instance: object) -> Any:
        """Return the value at this path in a hosted object, or `MISSING`. The value is no copy."""
        value = storage_of(type(instance)).read(instance, self._first)
        for step in self._rest:
            storage = storage_of(type(value))
            if not storage.is_open:
                return MISSING
            value = storage.read(value, step)
        return value


class Storage:
    """Where the instances of one class keep their attributes and keys."""

    def __init__(self, cls: type) -> None:
        """Examine a class, without the help of its metaclass."""
        bases = vars(type)["__mro__"].__get__(cls)
        namespaces = [vars(type)["__dict__"].__get__(base) for base in bases]
        members = {name: it for names in reversed(namespaces) for name, it in names.items()}
        slots = _slots_in(namespaces)
        self.cls = cls
        self.is_open = all(map(_is_open_base, bases, namespaces)) and not _has_reducer(cls)
        """Whether a path may pass through an instance. It always enters the hosted object."""
        self.is_dict = issubclass(cls, dict)
        self.slots = {name: it for name, it in slots.items() if not name.startswith("__")}
        """The descriptor of each slot."""
        self.dicts = [
            *_dict_reader(namespaces),
            *(slots[it] for it in PYDANTIC_DICTS if it in slots),
        ]
        """The descriptor of each dict of attributes, such as `__dict__`."""
        self.cached = {
            name for name, it in members.items() if issubclass(type(it), functools.cached_property)
        }
        """The names of the cached properties."""
        fields = members.get("_fields") if issubclass(cls, tuple) else None
        self.positions = {it: at for at, it in enumerate(fields)} if type(fields) is tuple else {}
        """The position of each field of a named tuple."""

    def read(self, value: Any, step: Step) -> Any:
        """Return an attribute of an instance, or else the value of a key, or else `MISSING`."""
        name = step.name
        if name in self.slots:
            return _content(self.slots[name], value)
        if name in self.positions and self.positions[name] < tuple.__len__(value):
            return tuple.__getitem__(value, self.positions[name])
        if (attributes := self.dict_with(value, name)) is not None:
            return dict.__getitem__(attributes, name)
        if self.is_dict:
            return dict.get(value, step.key_in(value), MISSING)
        return MISSING

    def dict_with(self, value: Any, name: str) -> dict[str, Any] | None:
        """Return the dict of attributes, such as `__dict__`, in which an instance has a name."""
        if name in self.cached:
            return None
        for descriptor in self.dicts:
            attributes = _content(descriptor, value)
            if issubclass(type(attributes), dict) and dict.__contains__(attributes, name):
                return attributes  # type: ignore[no-any-return]
        return None

    def attribute_names(self, value: Any) -> list[str]:
        """Return the names of the stored attributes of an instance, also the private ones."""
        names = [name for name, slot in self.slots.items() if _content(slot, value) is not MISSING]
        names += self.positions
        for descriptor in self.dicts:
            attributes = _content(descriptor, value)
            if issubclass(type(attributes), dict):
                names += [name for name in dict.keys(attributes) if type(name) is str]
        unique = dict.fromkeys(names)
        return [name for name in unique if not name.startswith("__") and name not in self.cached]


_storages: dict[int, Storage] = {}
"""By the id of the class, because a metaclass may define `__hash__`."""


def storage_of(cls: type) -> Storage:
    """Return where the instances of a class keep their attributes and keys."""
    storage = _storages.get(id(cls))
    if storage is None:
        if len(_storages) >= _CACHED_CLASSES_MAX:
            _storages.clear()
        storage = _storages[id(cls)] = Storage(cls)
    return storage


def check(text: object) -> None:
    """Raise `TypeError` or `ValueError` unless a text is a path."""
    if type(text) is not str:
        raise TypeError(f"a path must be a str such as 'data.cents', not {type(text).__name__}")
    if len(text) > PATH_CHARS_MAX:
        raise ValueError(f"a path can have at most {PATH_CHARS_MAX} characters")
    for name in text.split("."):
        if not name:
            raise ValueError(f"the path {text!r} has an empty name: write it like 'data.cents'")
        if name.startswith("__"):
            raise ValueError(f"the path {text!r} has a name that begins with two underscores")


def _content(descriptor: Any, value: Any) -> Any:
    try:
        return descriptor.__get__(value)
    except AttributeError:  # the slot is empty
        return MISSING


def _slots_in(namespaces: list[Any]) -> dict[str, Any]:
    return {
        name: member
        for names in reversed(namespaces)
        if "__slots__" in names
        for name, member in names.items()
        if type(member) is types.MemberDescriptorType
    }


def _dict_reader(namespaces: list[Any]) -> list[Any]:
    """Return the descriptor of `__dict__`, if there is one. A property of that name is skipped."""
    for names in namespaces:
        kind = type(names.get("__dict__"))
        if kind is types.GetSetDescriptorType or kind is types.MemberDescriptorType:
            return [names["__dict__"]]
    return []


def _is_open_base(base: type, names: Any) -> bool:
    """Return whether a base class lets pickle copy an instance into the record of its object."""
    module = names.get("__module__")
    module = module if type(module) is str else ""
    if any(base is it for it in _OPEN_BASES) or module in _FROZEN_MODULES:
        return True
    if base is enum.Enum or _CLOSED_MODULES.fullmatch(module):
        return False
    if vars(type)["__flags__"].__get__(base) & _COMPILED_CLASS:
        return False
    # Such a method may store only a name, as a logger does.
    return "__reduce__" not in names and "__reduce_ex__" not in names


def _has_reducer(cls: type) -> bool:
    return any(cls is it for it in copyreg.dispatch_table)
