"""Parses the path of an edit, and finds its *route*: the attributes and items that it names.

Unlike a path of `fields`, the path of an edit also enters sequences and a `SortedDict`, and has
quotes around a key that needs them, as in `users.'ann@example.org'.name`. The *holders* of a route
are the object and each value that the route passes through.
"""

from __future__ import annotations

import contextlib
import functools
import re
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base import paths
from concoord._base.facets import declared
from concoord._base.paths import MISSING, storage_of
from concoord._host.editing import notation, parts, typed_texts
from concoord._host.json.errors import MismatchError
from concoord._host.runtime import class_defaults
from concoord._host.runtime.sorted_dict import SortedDict

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

_QUOTED_NAME = re.compile(rf"(?<![^.])(?:{notation.QUOTED.pattern})(?![^.])")
_NAME = re.compile(rf"(?P<quoted>{_QUOTED_NAME.pattern})|[^.]+")


class Name(NamedTuple):
    """One name of a path."""

    step: paths.Step
    is_quoted: bool


class EditPath(NamedTuple):
    """A parsed path."""

    text: str
    names: tuple[Name, ...]


class Step(NamedTuple):
    """The way from a holder to one of its parts."""

    key: Any
    """The name of an attribute, a key or an index."""
    is_attribute: bool


def parse(text: Any) -> EditPath:
    """Raise `TypeError` or `ValueError` unless the text is a path."""
    if type(text) is not str or len(text) > paths.PATH_CHARS_MAX:
        paths.check(text)
    return _parsed(text)


def find(instance: Any, path: EditPath) -> list[Step] | None:
    """Return the route of a path, or `None` if the path leads to no value."""
    route: list[Step] = []
    holder = instance
    for name in path.names:
        if route and holder is instance:
            raise LookupError(f"the path {path.text!r} leads back to its object: shorten it")
        is_open = not route or type(holder) is SortedDict or storage_of(type(holder)).is_open
        step = _step(holder, name) if is_open else None
        if step is None:
            return None
        route.append(step)
        if len(route) < len(path.names) and is_default(holder, step):
            raise LookupError(
                f"the path {path.text!r} leads into the default of {step.key!r}, which belongs to "
                "the class: give that attribute a whole value"
            )
        holder = read(holder, step)
    return route


def read(holder: Any, step: Step) -> Any:
    """Return a part of a holder, or `MISSING`."""
    if step.is_attribute:
        value = parts.attribute(holder, step.key)
        is_of_class = value is MISSING and is_default(holder, step)
        return declared(type(holder), step.key) if is_of_class else value
    if type(holder) is SortedDict:
        return holder.get(step.key, MISSING)
    base = parts.container_of(type(holder))
    if base in parts.MAPPINGS:
        return dict.get(holder, step.key, MISSING)
    has_index = base in parts.SEQUENCES and step.key in range(base.__len__(holder))
    return base.__getitem__(holder, step.key) if has_index else MISSING


def is_default(holder: Any, step: Step) -> bool:
    """Return whether a step is a public default that the holder has not overridden."""
    return (
        step.is_attribute
        and not step.key.startswith("_")
        and parts.attribute(holder, step.key) is MISSING
        and step.key in class_defaults.names_of(parts.stored_type(holder))
    )


def values_on(start: Any, route: Sequence[Step]) -> list[Any]:
    """Return the holders of a route, followed by the value at its end."""
    values = [start]
    for step in route:
        values.append(read(values[-1], step))
    return values


def value_at(start: Any, route: Sequence[Step]) -> Any:
    """Return the value at the end of a route, or `MISSING`."""
    return functools.reduce(read, route, start)


def places_on(instance: Any, route: Sequence[Step]) -> list[tuple[Any, ...]]:
    """Return where a change at each step would store. Two routes to one place give equal tuples."""
    places: list[tuple[Any, ...]] = []
    for holder, step in zip(values_on(instance, route), route, strict=False):
        is_copied = bool(places) and parts.is_immutable(holder)
        places.append((*places[-1], step) if is_copied else (id(holder), step))
    return places


def item_start(values: Sequence[Any]) -> int | None:
    """Return the position of the item of a `SortedDict` in a result of `values_on`, if any."""
    return next((at for at, it in enumerate(values[:-1], 1) if type(it) is SortedDict), None)


@functools.lru_cache(maxsize=1024)
def _parsed(text: str) -> EditPath:
    paths.check(_QUOTED_NAME.sub("''", text))
    names = []
    for found in _NAME.finditer(text):
        is_quoted = found["quoted"] is not None
        names.append(
            Name(paths.Step(notation.unquoted(found[0]) if is_quoted else found[0]), is_quoted)
        )
    return EditPath(text, tuple(names))


def _step(holder: Any, name: Name) -> Step | None:
    if type(holder) is SortedDict:
        return _step_to_item(holder, name)
    attribute = Step(name.step.name, is_attribute=True)
    if not name.is_quoted and parts.attribute(holder, attribute.key) is not MISSING:
        return attribute
    keys: Iterable[Any] = [] if name.step.number is None else [name.step.number]
    if parts.container_of(type(holder)) in parts.MAPPINGS:
        keys = _keys(name, next(iter(dict.keys(holder)), ""))
    for key in keys:
        item = Step(key, is_attribute=False)
        with contextlib.suppress(TypeError):  # the key can't be hashed
            if read(holder, item) is not MISSING:
                return item
    return attribute if not name.is_quoted and is_default(holder, attribute) else None


def _step_to_item(mapping: SortedDict[Any, Any], name: Name) -> Step | None:
    for first in mapping.keys(limit=1):
        for key in _keys(name, first):
            with contextlib.suppress(TypeError, ValueError):  # the keys are of another kind
                if key in mapping:
                    # An assignment stores its key, which may only be equal to the stored one.
                    return Step(mapping.keys(start=key, limit=1)[0], is_attribute=False)
    return None


def _keys(name: Name, example: Any) -> Iterator[Any]:
    """Yield the keys that a name may spell in a mapping that has the key `example`."""
    yield name.step.name
    if name.step.number is not None:
        yield name.step.number
    if type(example) is not str:
        with contextlib.suppress(MismatchError):
            yield typed_texts.convert(name.step.name, example)
