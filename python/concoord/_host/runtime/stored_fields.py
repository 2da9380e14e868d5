"""Reads the stored attributes of objects, for `fields=` of a search and for `concoord.fields`.

No method or property runs. A token must not get more here than by reading one attribute after the
other through a proxy, which `code/facets.py` does. So:

- A path begins with an attribute in the object's `__dict__` or slots. An attribute that a property
  or a method of the class hides is not read.
- A class with its own `__getattribute__` is refused, because that method may hide any attribute.
- In a *restricted* search, a path passes only through what the token would get as the value of the
  first attribute. The server restricts a search unless the token may see the whole state.
"""

from __future__ import annotations

import datetime
import decimal
import functools
import inspect
import uuid
from typing import TYPE_CHECKING, Any

from concoord._base.facets import Kind, declared, kind_of
from concoord._base.paths import MISSING, Path, Step, storage_of
from concoord._concoord import encode_within
from concoord._host.runtime import copies
from concoord._values import instances, iterators
from concoord.exception import AccessDeniedError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from concoord._base.search import Search
    from concoord._concoord import ClassObjects

Fields = dict[str, Any]

_ALWAYS_SENDABLE = frozenset({
    type(None), bool, int, float, datetime.date, datetime.timedelta, decimal.Decimal, uuid.UUID,
})  # fmt: skip

_STORED_KINDS = Kind.NOTHING, Kind.SLOT, Kind.CONSTANT
"""The members of a class that don't hide an object's attribute of the same name."""


class _Layout:
    """Where the objects of a hosted class store the attributes that `fields` may read."""

    def __init__(self, cls: type) -> None:
        if inspect.isfunction(declared(cls, "__getattribute__")):
            raise TypeError(
                f"{cls.__name__} defines __getattribute__, and fields runs no code: let a "
                "read-only method return the values"
            )
        members = {name for base in cls.__mro__ for name in vars(base) if type(name) is str}
        kinds = {name: kind_of(cls, name) for name in members if not name.startswith("_")}
        self._storage = storage_of(cls)
        self._slots = [Step(it) for it in self._storage.slots if kinds.get(it) is Kind.SLOT]
        self._has_dict = bool(cls.__dictoffset__)
        self.computed = {name for name, kind in kinds.items() if kind not in _STORED_KINDS}
        """The public names of methods and properties."""

    def attributes(self, instance: Any) -> Fields:
        """Return what an object stores, also under private and hidden names. Don't change it."""
        stored = vars(instance) if self._has_dict else {}
        if not self._slots:
            return stored
        in_slots = {step.name: self._storage.read(instance, step) for step in self._slots}
        return {name: it for name, it in (stored | in_slots).items() if it is not MISSING}


_layout_of: Callable[[type], _Layout] = functools.lru_cache(maxsize=1024)(_Layout)


def for_client(objects: ClassObjects, cls: type, names: list[str], search: Search) -> list[Fields]:
    """Return the fields of the first of these objects. If they are large, the list ends early.

    The values are no copies, since the worker encodes them before any object changes.
    """
    read = _reader(cls, search)
    return objects.read(names, lambda found: list(map(read, found)))


def for_method(objects: ClassObjects, cls: type, names: list[str], search: Search) -> list[Fields]:
    """Return copies of the fields of all these objects."""
    read = _reader(cls, search)
    rows: list[Fields] = []
    # Where `read` ends depends on the cache. So copy each row by itself, or values would be shared
    # between rows on some replicas only.
    while len(rows) < len(names):
        unread = names[len(rows) :]
        rows += objects.read(unread, lambda found: [copies.copy(read(it)) for it in found])
    return rows


def all_fields(instance: Any) -> Fields:
    """Return the public stored attributes of an object, as far as they can be sent."""
    layout = _layout_of(type(instance))
    return {
        name: value
        for name, value in layout.attributes(instance).items()
        if type(name) is str
        and not name.startswith("_")
        and name not in layout.computed
        and _can_send(value, instance)
    }


def _reader(cls: type, search: Search) -> Callable[[Any], Fields]:
    """Return the function that reads the fields of one object."""
    layout = _layout_of(cls)
    if search.fields is True:
        return all_fields
    paths = [Path(it) for it in search.fields or ()]
    for first in (path.steps[0].name for path in paths):
        if first in layout.computed:
            raise TypeError(
                f"{cls.__name__}.{first} is not stored, and fields runs no code: name a read-only "
                "method with call="
            )
    if search.is_restricted:
        return functools.partial(_at_paths, layout, paths, _follow_sent)
    if any(len(path.steps) > 1 for path in paths):
        return functools.partial(_at_paths, layout, paths, _follow)
    return functools.partial(_named, layout, [path.text for path in paths])


def _named(layout: _Layout, names: Sequence[str], instance: Any) -> Fields:
    """Do the work of `_at_paths` more quickly, if each path is only the name of an attribute."""
    stored = layout.attributes(instance)
    try:
        return {name: stored[name] for name in names}
    except KeyError:
        return {name: stored[name] for name in names if name in stored}


def _at_paths(
    layout: _Layout, paths: list[Path], follow: Callable[[Path, Any, Any], Any], instance: Any
) -> Fields:
    stored = layout.attributes(instance)
    found = {}
    for path in paths:
        first = stored.get(path.steps[0].name, MISSING)
        if first is not MISSING and (value := follow(path, instance, first)) is not MISSING:
            found[path.text] = value
    return found


def _follow(path: Path, instance: Any, first: Any) -> Any:
    """Return the value at a path. `first` is the value of the path's first attribute."""
    return first if len(path.steps) == 1 else path.follow(instance)


def _follow_sent(path: Path, instance: Any, first: Any) -> Any:
    """Do what `_follow` does, but only within what a client would get as the value `first`."""
    if not _can_send(first, instance):
        attribute = f"{type(instance).__name__}.{path.steps[0].name}"
        if len(path.steps) == 1:
            raise TypeError(f"{attribute} can't be sent: leave it out, or use fields=True")
        raise AccessDeniedError(
            f"{attribute} can't be sent as a whole, so a path into it needs a token with --admin "
            "for the class"
        )
    if len(path.steps) == 1:
        return first
    value = first
    for step in path.steps[1:]:
        value = _sent_part(value, step)
    return value if value is path.follow(instance) else MISSING


def _sent_part(value: Any, step: Step) -> Any:
    """Return the attribute or the item that the encoding of a value has under a name."""
    if type(value) is not dict and (parts := instances.serialize(value)) is not None:
        *_, compared, others = parts
        return dict(compared + others).get(step.name, MISSING)
    return dict.get(value, step.key_in(value), MISSING) if isinstance(value, dict) else MISSING


def _needs_code(value: Any, instance: Any) -> bool:
    """Return whether a proxy would call this attribute, or run code to get its items."""
    if instances.can_encode(type(value)):
        return callable(value)
    return callable(value) or iterators.is_iterator(value) or iterators.is_view(value, instance)


def _can_send(value: Any, instance: Any) -> bool:
    if type(value) in _ALWAYS_SENDABLE:
        return True
    if type(value) is str and value.isascii():
        return len(value) < iterators.BYTES_MAX
    if _needs_code(value, instance):
        return False
    try:
        return encode_within(value, iterators.BYTES_MAX) is not None
    except (TypeError, ValueError):
        return False
