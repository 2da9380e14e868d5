"""Reads the key of an index from an object, and checks beforehand that this can work."""

from __future__ import annotations

import collections
import contextlib
import dis
import functools
import inspect
import sys
import types
import typing
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import rules
from concoord._base.index import indexes_of, keeps_none_at
from concoord._base.ready_made import is_ready_made
from concoord._concoord import index_key
from concoord._host.code.load import LoadError
from concoord._host.runtime import key_kinds, parent_spellings, zoned_keys
from concoord._host.state.model_state import slots_of
from concoord._values import caller_warnings
from concoord._values.adapter import annotations_of
from concoord._values.forwarding import name_text
from concoord._values.frozen_instances import own_subclasses

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._base.index import Index
    from concoord._concoord import Clash

NAME_CHARS_MAX = 100

# A class is loaded before the cluster version is known.
_annotations = functools.partial(annotations_of, at_any_version=True)

ITEMS_MAX = 1000
"""An attribute that is indexed with `each` may have at most this many items."""


class Reference(NamedTuple):
    """The foreign key of an index: its first attribute names an object of `parent_class`."""

    parent_class: str
    cascades: bool


class KeyReader:
    """Reads the keys of one index from the objects of a hosted class."""

    def __init__(self, name: str, index: Index) -> None:
        """Raise `LoadError` if the source of the class shows that it lacks an attribute."""
        self.name = self.declared_name = name
        self.is_unique = index.unique
        self.is_none_unique = index.keep_none is True
        """Whether a key with `None` can be a duplicate in a unique index."""
        self.index = index
        self.reference: Reference | None = None
        """The foreign key of the index, if any. `references.resolve` sets it."""
        self._paths = [it.split(".") for it in index.attributes]
        self.attribute_count = len(self._paths)
        with self._checking():
            if name != index.name or len(name) > NAME_CHARS_MAX:
                raise ValueError("it needs one short name, in the body of its class")
            for path in self._paths:
                _check_path(index.owner, path)

    def check(self, sample: Any) -> None:
        """Raise `LoadError` if a new object has an invalid key."""
        with self._checking():
            for position in range(self.attribute_count):
                index_key(tuple(self._values(sample, position)))

    def read(self, instance: Any) -> list[tuple[Any, ...]]:
        """Return the values of the attributes, for each entry."""
        try:
            return self._entries(instance)
        except (AttributeError, TypeError, ValueError) as error:
            raise self.refusal(error) from None

    def _entries(self, instance: Any) -> list[tuple[Any, ...]]:
        index = self.index
        values: list[Any] = []
        for path in self._paths:
            value = _follow(instance, path)
            if value is None and not keeps_none_at(index, len(values)):
                return []
            values.append(value)
        if (at := index.each_position) is None:
            return [tuple(values)]
        return [(*values[:at], it, *values[at + 1 :]) for it in self._values(instance, at)]

    def _values(self, instance: Any, position: int) -> list[Any]:
        """Return the values that an object's entries have for the attribute at `position`."""
        value = _follow(instance, self._paths[position])
        has_items = position == self.index.each_position and value is not None
        values = _items(value) if has_items else [value]
        if keeps_none_at(self.index, position):
            return values
        return [it for it in values if it is not None]

    def parent_name(self, values: tuple[Any, ...]) -> str | None:
        """Return the name of the object that an entry refers to."""
        name = name_text(values[0])
        if name is not None and not isinstance(name, str):
            message = f"the name of an object is a str, an int or a UUID, not {type(name).__name__}"
            raise self.refusal(TypeError(message))
        return name

    keys_for_name = staticmethod(parent_spellings.sort_keys)

    def refusal(self, error: BaseException) -> BaseException:
        """Return the exception for a call that has left its object with an invalid key."""
        for cls in (AttributeError, TypeError, ValueError):
            if isinstance(error, cls):
                return cls(f"the index {self} can't take the object: {error}")
        return error

    def report(self, clash: Clash) -> None:
        """Refuse the call of a method that has left a key of another kind than the stored ones."""
        # While a ready-made class converts its objects, they have keys of two releases.
        if not (rules.current.refuses_mixed_keys and is_ready_made(self.index.owner)):
            key_kinds.report(f"a new key in the index {self}", clash)

    earlier_sort_keys = staticmethod(zoned_keys.earlier_sort_keys)

    def warn_of_shared_key(self) -> None:
        """Warn the caller of a method whose object has been moved onto the key of another one."""
        caller_warnings.add(
            f"two objects now share a key in the unique index {self}: the rules of a time zone "
            "have changed, so a stored local time is another moment. Give one of them another key"
        )

    def __str__(self) -> str:
        """Return the class and the name."""
        return f"{self.index.owner.__name__}.{self.declared_name}"

    @contextlib.contextmanager
    def _checking(self) -> Iterator[None]:
        try:
            yield
        except (AttributeError, TypeError, ValueError) as error:
            raise LoadError(f"the index {self} is invalid: {error}") from None


class LeftOutChildren(KeyReader):
    """A hidden index that lists the parents of the objects that a declared index leaves out.

    A later attribute leaves an object out if it is an empty collection for `each`, or `None` with
    `keep_none=False`. The renewal also leaves out an object whose key has `None` beside an invalid
    value. The object's reference to its parent must still be enforced.
    """

    def __init__(self, name: str, index: Index) -> None:
        """Take a name that no search can use."""
        super().__init__(name, index)
        self.name = f"{name}?"
        self.is_unique = False
        self.attribute_count = 1

    def _entries(self, instance: Any) -> list[tuple[Any, ...]]:
        if self._is_in_index(instance):
            return []
        return [(it,) for it in self._values(instance, 0) if it is not None]

    def _is_in_index(self, instance: Any) -> bool:
        try:
            entries = super()._entries(instance)
            for entry in entries:
                if self.index.keep_none is None and any(it is None for it in entry):
                    index_key(entry)
        except (AttributeError, TypeError, ValueError):
            if self.index.keep_none is not None:
                raise
            return False
        return bool(entries)


def readers_of(name: str, index: Index) -> list[KeyReader]:
    """Return the readers for a declared index: its own, and a hidden one if it needs that."""
    if index.references is None or len(index.attributes) == 1:
        return [KeyReader(name, index)]
    return [KeyReader(name, index), LeftOutChildren(name, index)]


def _items(collection: Any) -> list[Any]:
    """Return the items for `each`, without running code of a class."""
    kinds: tuple[Any, ...] = list, tuple, set, frozenset
    base = next((it for it in kinds if issubclass(type(collection), it)), None)
    if base is None:
        raise TypeError(f"each needs a list, a tuple or a set, not {type(collection).__name__}")
    if base.__len__(collection) > ITEMS_MAX:
        raise ValueError(f"each takes at most {ITEMS_MAX:,} items")
    return list(base.__iter__(collection))


def _follow(value: Any, path: list[str]) -> Any:
    """Return a nested attribute, without running code of a class."""
    for name in path:
        cls: Any = type(value)
        if value is None:
            break
        if _is_dict_key(cls, name):
            value = dict.get(value, name)
            continue
        try:
            value = object.__getattribute__(value, name)
        except AttributeError:
            # Treat a known but unset attribute as `None`, since a later call may set it.
            _check_known(cls, name)
            return None
    return value


@functools.cache
def _is_dict_key(cls: Any, name: str) -> bool:
    """Return whether `name` is a dict key in instances of `cls`, rather than an attribute.

    Raise `TypeError` for a computed attribute, such as a property.
    """
    if cls in {dict, collections.OrderedDict, collections.defaultdict}:
        return True
    member = next((vars(it)[name] for it in cls.__mro__ if name in vars(it)), None)
    is_field = name in slots_of(cls) or name in getattr(cls, "_fields", ())
    if hasattr(type(member), "__get__") and not is_field:
        message = (
            f"{cls.__name__}.{name} is computed, and an index runs no code: store the value in an "
            "attribute"
        )
        raise TypeError(message)
    return False


def _check_path(cls: Any, path: list[str]) -> None:
    """Follow a path as far as annotations tell the classes."""
    for name in path:
        if cls is None or _is_dict_key(cls, name):
            return
        _check_known(cls, name)
        cls = _annotated_class(cls, name)


@functools.cache
def _check_known(cls: Any, name: str) -> None:
    known: set[str] = set()
    for base in cls.__mro__:
        known.update(vars(base), _annotations(base))
    # Disassembling methods is slow, so stop as soon as a method assigns the name.
    members = [it for base in cls.__mro__ for it in vars(base).values()]
    while members and name not in known:
        known |= assigned_in(members.pop(0))
    if name not in known:
        import difflib  # only for this mistake

        similar = difflib.get_close_matches(name, sorted(known - indexes_of(cls).keys()), 1)
        advice = "set it in __init__, or annotate it. If it was renamed, change the Index"
        if similar:
            advice = f"did you mean '{similar[0]}'?"
        raise AttributeError(f"{cls.__name__} has no attribute '{name}': {advice}")


def _annotated_class(cls: type, name: str) -> type | None:
    """Return the class of an attribute, if only one is possible beside `None`."""
    owner = next((base for base in cls.__mro__ if name in _annotations(base)), object)
    alone = types.SimpleNamespace(__annotations__={name: _annotations(owner).get(name)})
    try:
        hint = typing.get_type_hints(alone, vars(sys.modules[owner.__module__]))[name]
    except Exception:
        return None
    is_union = typing.get_origin(hint) in {typing.Union, types.UnionType}
    match [it for it in (typing.get_args(hint) if is_union else [hint]) if it is not type(None)]:
        case [type() as only] if only is not Any and not own_subclasses(only):
            return only
    return None


def assigned_in(function: Any, *, is_augmented: bool = False) -> set[str]:
    """Return the attributes that a method assigns to its first parameter.

    `is_augmented` selects statements such as `self.total += 1` instead of plain assignments.
    """
    function = function.fset if type(function) is property else function
    is_function = type(function) is types.FunctionType
    code = getattr(inspect.unwrap(function), "__code__", None) if is_function else None
    if code is None or not code.co_argcount:
        return set()
    found, loaded = set(), None
    is_copied = False
    for each in dis.get_instructions(code):
        is_self = loaded == code.co_varnames[0]
        if is_augmented:
            # Such a statement copies `self` on the stack, and then reads the old value.
            is_found = is_copied and each.opname == "LOAD_ATTR"
        else:
            is_found = is_self and each.opname == "STORE_ATTR"
        if is_found:
            found.add(each.argval)
        if each.opname != "EXTENDED_ARG":
            is_copied = is_self and each.opname in ("COPY", "DUP_TOP")
            # One instruction may load two variables.
            loaded = each.argval[-1] if type(each.argval) is tuple and each.argval else each.argval
    return found
