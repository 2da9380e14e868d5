"""Finds the references to a part of an object, and gives the object its own copy of that part.

After `self.limits = DEFAULT_LIMITS`, an object shares a value with the code and with other objects,
which an edit must not change. But all references inside of the object must see the change. So the
object gets copies of the value and of its *ancestors*, which are the values that lead to it.
"""

from __future__ import annotations

import collections
import enum
import gc
import sys
import types
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base.paths import storage_of
from concoord._host.editing import parts, routes
from concoord._host.runtime.copies import IMMUTABLE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from concoord._host.editing.routes import Step

_CODE = (
    type, enum.Enum, types.ModuleType, types.FunctionType, types.CodeType, types.FrameType,
    types.TracebackType,
)  # fmt: skip
"""What such a value refers to is no part of an object."""


class Contents(NamedTuple):
    """The attributes and the items of a value."""

    attributes: dict[str, Any]
    items: list[Any]

    @classmethod
    def of(cls, value: Any) -> Contents:
        """Return what a value contains now. The fields of a named tuple count only as items."""
        positions = storage_of(type(value)).positions
        named = parts.attributes_of(value).items()
        return cls({name: it for name, it in named if name not in positions}, parts.items_of(value))

    def put_into(self, value: Any) -> None:
        """Give a value these attributes, and also these items unless they can't change."""
        for name, part in self.attributes.items():
            parts.set_attribute(value, name, part)
        if parts.container_of(type(value)) not in (None, tuple, frozenset):
            parts.set_items(value, self.items)

    def mapped(self, change: Callable[[Any], Any]) -> Contents:
        """Return the contents with each part passed through a function."""
        attributes = {name: change(it) for name, it in self.attributes.items()}
        return Contents(attributes, list(map(change, self.items)))


def may_be_shared(instance: Any, route: Sequence[Step]) -> bool:
    """Return false if each value on a route has only the reference from its holder.

    Garbage also has references, so replicas may get different answers. That is harmless, since
    nobody can tell an unshared value from its copy.
    """
    return _most_references(instance, route) > _UNSHARED


def unshare(instance: Any, shared: Any, waits: Any) -> list[Any]:
    """Make an object refer only to a new copy of one of its values. Return the emptied caches.

    `waits` has the timers and the parked calls of the object. Raise `TypeError` if these share the
    value, or if an ancestor can't be copied.
    """
    if any(it is shared for it in reachable(waits, instance)):
        raise TypeError("a timer or a waiting call shares a value on this path")
    ancestors = _ancestors(instance, shared)
    closed = [type(it).__name__ for it in ancestors.values() if not storage_of(type(it)).is_open]
    if closed:
        raise TypeError(f"an instance of {min(closed)} shares a value on this path")
    copies: dict[int, Any] = {}
    emptied: list[Any] = []

    def copy_of(value: Any) -> Any:
        if id(value) not in ancestors:
            return value
        if id(value) not in copies:
            is_fixed = issubclass(type(value), (tuple, frozenset))
            items = list(map(copy_of, parts.items_of(value))) if is_fixed else None
            copies[id(value)] = parts.shallow_copy(value, items)
            emptied.extend(parts.take_caches(copies[id(value)]).values())
        return copies[id(value)]

    for value in ancestors.values():
        Contents.of(value).mapped(copy_of).put_into(copy_of(value))
    Contents.of(instance).mapped(copy_of).put_into(instance)
    return emptied


def reachable(start: Any, end: Any = None, *, with_caches: bool = False) -> Iterator[Any]:
    """Yield a value and all containers and instances in it, without passing through `end`."""
    pending = [] if start is end or type(start) in IMMUTABLE else [start]
    seen = {id(start), id(end)}
    # The list grows during the loop.
    for value in pending:
        yield value
        cached = parts.caches_of(value).values() if with_caches else ()
        for part in *_parts_of(value), *cached:
            if id(part) not in seen:
                seen.add(id(part))
                pending.append(part)


def _parts_of(value: Any) -> list[Any]:
    cls = type(value)
    if issubclass(cls, _CODE):
        return []
    if cls not in (dict, list, tuple, set) and storage_of(cls).is_open:
        found = [*parts.attributes_of(value).values(), *parts.items_of(value)]
    else:
        found = gc.get_referents(value)
    return [it for it in found if type(it) not in IMMUTABLE]


def _ancestors(instance: Any, shared: Any) -> dict[int, Any]:
    """Return `shared` and each value of the object that leads to it, by their ids."""
    holders = collections.defaultdict(list)
    contents = Contents.of(instance)
    for value in reachable([*contents.attributes.values(), *contents.items], instance):
        for part in _parts_of(value):
            holders[id(part)].append(value)
    found = {id(shared): shared}
    pending = [shared]
    for value in pending:
        new = {id(it): it for it in holders[id(value)] if id(it) not in found}
        found |= new
        pending += new.values()
    return found


def _most_references(start: Any, route: Sequence[Step]) -> int:
    values = routes.values_on(start, route)
    del values[0]
    return max(map(sys.getrefcount, values), default=0)


_UNSHARED = _most_references([[]], [routes.Step(0, is_attribute=False)])
"""The count depends on the version of Python, so it is measured."""
