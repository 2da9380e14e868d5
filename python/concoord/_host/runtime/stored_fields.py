"""Reads the stored attributes of objects, for `fields=` of a search and for `concoord.fields`.

No method or property runs. A token must not get more here than by reading one attribute after the
other through a proxy, which `code/facets.py` does. So:

- A path begins with an attribute in the object's `__dict__` or slots. An attribute that a property
  or a method of the class hides is not read.
- A class with its own `__getattribute__` is refused, because that method may hide any attribute.
- In a *restricted* search, a path passes only through what the token would get as the value of the
  first attribute. The server restricts a search unless the token may see the whole state.
- A default of the class is refused if the server says that the token may see only stored values.
"""

from __future__ import annotations

import collections
import datetime
import decimal
import functools
import inspect
import uuid
from typing import TYPE_CHECKING, Any

from concoord._base import rules
from concoord._base.facets import Kind, declared, kind_of
from concoord._base.paths import MISSING, Path, Step, storage_of
from concoord._concoord import encode_within
from concoord._host.runtime import class_defaults, copies, field_paths
from concoord._host.runtime.functions import Reference
from concoord._host.state.layouts import stays_in_object
from concoord._values import instances, iterators
from concoord.exception import AccessDeniedError, ResultTooLargeError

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
        self._extras = inspect.getattr_static(cls, "__pydantic_extra__", None)
        self.computed = {name for name, kind in kinds.items() if kind not in _STORED_KINDS}
        """The public names of methods and properties."""
        self.constants = {name for name, kind in kinds.items() if kind is Kind.CONSTANT}
        """The public names of the other values in the class body."""
        self.defaults = [it for it in class_defaults.names_of(cls) if it in self.constants]

    def attributes(self, instance: Any) -> Fields:
        """Return what an object stores, also under private and hidden names. Don't change it."""
        stored = vars(instance) if self._has_dict else {}
        if not self._slots:
            return stored
        in_slots = {step.name: self._storage.read(instance, step) for step in self._slots}
        return {name: it for name, it in (stored | in_slots).items() if it is not MISSING}

    def refuse_extras(self, instance: Any, name: str | None = None) -> None:
        """Raise if the object is a pydantic model that has this extra attribute, or any.

        A proxy reads these through `__getattr__`, for which a token needs further rights.
        """
        extras = self._extras and self._extras.__get__(instance)
        if extras and (name is None or name in extras):
            raise TypeError(
                f"fields can't read the extra attributes of the model {type(instance).__name__}: "
                "name only its declared fields, or use a read-only method"
            )


_layout_of: Callable[[type], _Layout] = functools.lru_cache(maxsize=1024)(_Layout)


def for_client(objects: ClassObjects, cls: type, names: list[str], search: Search) -> list[Fields]:
    """Return the fields of the first of these objects. If they are large, the list ends early.

    The values are no copies, since the worker encodes them before any object changes.
    """
    read = _reader(cls, search)

    rows = _read_each(objects, names, read)
    _check_paths(objects, cls, search, dict(zip(names, rows, strict=False)), is_for_client=True)
    return rows


def check_sendable(objects: ClassObjects, rows: dict[str, Fields]) -> None:
    """Raise an error that names the first field which can't be sent. `rows` are by object name.

    This encodes the rows, so a worker calls it only after the encoding of a page has failed.
    """
    for name, fields in rows.items():
        if not _can_send(fields, None):
            _read_each(objects, [name], functools.partial(_checked, fields))


def _read_each(
    objects: ClassObjects, names: list[str], read: Callable[[Any], Fields]
) -> list[Fields]:
    """Read the first of these objects. An error of `read` gets the name of its object."""

    def read_all(found: list[Any]) -> list[Fields]:
        rows: list[Fields] = []
        try:
            rows.extend(map(read, found))
        except (TypeError, ResultTooLargeError) as error:
            raise type(error)(f"in the object {names[len(rows)]!r:.200}, {error}") from None
        return rows

    return objects.read(names, read_all)


def for_method(objects: ClassObjects, cls: type, names: list[str], search: Search) -> list[Fields]:
    """Return copies of the fields of all these objects."""
    read = _reader(cls, search)
    rows: list[Fields] = []
    # Where `read` ends depends on the cache. So copy each row by itself, or values would be shared
    # between rows on some replicas only.
    while len(rows) < len(names):
        unread = names[len(rows) :]
        rows += objects.read(unread, lambda found: [copies.copy(read(it)) for it in found])
    _check_paths(objects, cls, search, dict(zip(names, rows, strict=True)), is_for_client=False)
    return rows


def all_fields(instance: Any, *, hides_defaults: bool = False) -> Fields:
    """Return the public attributes of an object, with its defaults, and without a `SortedDict`."""
    cls = type(instance)
    layout = _layout_of(cls)
    stored = layout.attributes(instance)
    found = {}
    for name, value in stored.items():
        if type(name) is not str or name.startswith("_") or name in layout.computed:
            continue
        if _can_send(value, instance):
            found[name] = value
        elif rules.current.has_complete_fields and not _is_never_sent(type(value)):
            raise _unsendable(name, value, instance)
    if not rules.current.has_complete_fields:
        return found
    layout.refuse_extras(instance)
    for name in layout.defaults:
        if name not in stored:
            found[name] = field_paths.default_of(cls, name, hides_defaults=hides_defaults)
            if not _can_send(found[name], instance):
                raise TypeError(
                    f"the default of {cls.__name__}.{name} can't be sent. If it is no data of the "
                    "objects, annotate it as a ClassVar. Otherwise name the other attributes in a "
                    "search with fields=[...]"
                )
    return found


def _check_paths(
    objects: ClassObjects,
    cls: type,
    search: Search,
    rows: dict[str, Fields],
    *,
    is_for_client: bool,
) -> None:
    """Check the paths that no row has. `rows` has the fields by the names of the objects."""
    if search.fields is True or not rules.current.has_complete_fields:
        return
    for path in search.fields or ():
        if any(path in row for row in rows.values()):
            continue
        first, _, later = path.partition(".")
        field_paths.check_possible(objects, cls, first, is_for_client=is_for_client)
        # The outcome depends on parts that are not sent, which a restricted token must not learn.
        if later and not search.is_restricted:
            field_paths.check_later_names(
                objects, cls, Path(path), list(rows), is_for_client=is_for_client
            )


def _reader(cls: type, search: Search) -> Callable[[Any], Fields]:
    """Return the function that reads the fields of one object."""
    layout = _layout_of(cls)
    if search.fields is True:
        return functools.partial(all_fields, hides_defaults=search.hides_defaults)
    paths = [Path(it) for it in search.fields or ()]
    for first in (path.steps[0].name for path in paths):
        if first in layout.computed:
            raise TypeError(
                f"{cls.__name__}.{first} is not stored, and fields runs no code: name a read-only "
                "method with call="
            )
    read = functools.partial(_at_paths, layout, paths, search)
    if search.is_restricted or any(len(path.steps) > 1 for path in paths):
        return read
    return functools.partial(_named, layout, [path.text for path in paths], read)


def _named(
    layout: _Layout, names: Sequence[str], read: Callable[[Any], Fields], instance: Any
) -> Fields:
    """Do the work of `read` more quickly, if each path is only the name of a stored attribute."""
    stored = layout.attributes(instance)
    try:
        return {name: stored[name] for name in names}
    except KeyError:
        return read(instance)


def _at_paths(layout: _Layout, paths: list[Path], search: Search, instance: Any) -> Fields:
    stored = layout.attributes(instance)
    follow = _follow_sent if search.is_restricted else _follow
    is_complete = rules.current.has_complete_fields
    found = {}
    for path in paths:
        name = path.steps[0].name
        first = stored.get(name, MISSING)
        if first is MISSING and is_complete and name in layout.constants:
            first = field_paths.default_of(
                type(instance), name, hides_defaults=search.hides_defaults
            )
        if first is MISSING:
            if is_complete:
                layout.refuse_extras(instance, name)
            continue
        value = follow(path, instance, first)
        if value is MISSING and is_complete:
            value = _follow_further(path, first, search)
        if value is not MISSING:
            found[path.text] = value
    return found


def _follow_further(path: Path, first: Any, search: Search) -> Any:
    """Follow a path also through defaults and indexes, and raise where it can't go on."""
    value = first
    for step in path.steps[1:]:
        part = field_paths.part_of(value, step, path, hides_defaults=search.hides_defaults)
        is_sequence = type(value) in (list, collections.deque) or issubclass(type(value), tuple)
        is_item = is_sequence and step.number is not None
        if part is MISSING or (
            search.is_restricted and not is_item and _sent_part(value, step) is not part
        ):
            return MISSING
        value = part
    return value


def _follow(path: Path, instance: Any, first: Any) -> Any:
    """Return the value at a path. `first` is the value of the path's first attribute."""
    return first if len(path.steps) == 1 else path.follow(instance)


def _follow_sent(path: Path, instance: Any, first: Any) -> Any:
    """Do what `_follow` does, but only within what a client would get as the value `first`."""
    if not _can_send(first, instance):
        attribute = f"{type(instance).__name__}.{path.steps[0].name}"
        if len(path.steps) == 1:
            raise TypeError(f"{attribute} can't be sent: leave it out of fields")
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


def _is_never_sent(cls: type) -> bool:
    """Return whether this is a `SortedDict`, a lock or a result of `concoord.get`."""
    return stays_in_object(cls) or issubclass(cls, Reference)


def _checked(fields: Fields, instance: Any) -> Fields:
    for path, value in fields.items():
        if not _can_send(value, instance):
            raise _unsendable(path, value, instance)
    return fields


def _unsendable(path: str, value: Any, instance: Any) -> Exception:
    """Return the error for a value that `_can_send` has refused."""
    start = f"{type(instance).__name__}.{path} can't be sent"
    advice = "To get the other attributes, name them in a search with fields=[...]"
    if _needs_code(value, instance):
        return TypeError(f"{start}, because it is a {type(value).__name__}. {advice}")
    try:
        encode_within(value, iterators.BYTES_MAX)
    except (TypeError, ValueError) as error:
        return TypeError(f"{start}: {error}. {advice}")
    limit = f"{iterators.BYTES_MAX >> 20} MiB"
    return ResultTooLargeError(f"{start}, because it takes more than {limit}. {advice}")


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
