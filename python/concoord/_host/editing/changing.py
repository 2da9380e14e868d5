"""Makes the changes of an edit in a hosted object, and takes them back for an undo.

A mutable holder is changed in place, as a method would do. An immutable one, such as a tuple or a
frozen dataclass, is replaced by a changed copy. The cached properties of all holders are emptied.
"""

from __future__ import annotations

import collections
import functools
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base.paths import storage_of
from concoord._host.editing import parts, routes, sharing
from concoord._host.runtime.sorted_dict import SortedDict

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._host.editing.routes import Step


class _Undo(NamedTuple):
    """Takes back one change. It finds its holder by a route, since a kept one counts as shared."""

    route: list[Step]
    restore: Callable[[Any], None]
    """Takes the value at the end of the route."""
    is_of_item: bool = False
    """Whether the change is in the records of a `SortedDict`."""


class Changes:
    """The changes of one edit."""

    def __init__(self, waits: Any) -> None:
        """Begin an edit. `waits` has the timers and the parked calls of the object."""
        self._waits = waits
        self._undos: list[_Undo] = []
        self._unshared: set[int] = set()
        self.emptied: list[Any] = []
        """The values that the edit has taken out of cached properties."""

    def replace(self, instance: Any, route: list[Step], value: Any) -> None:
        """Store a value at the end of a route."""
        *outer, last = route
        if outer and parts.is_immutable(routes.value_at(instance, outer)):
            copy = _changed_copy(routes.value_at(instance, outer), last, value)
            self.emptied += parts.take_caches(copy).values()
            self.replace(instance, outer, copy)
            return
        if not outer and issubclass(type(instance), tuple):
            raise TypeError("an object that is itself a tuple can't be edited")
        self._unshare(instance, outer)
        holders = routes.values_on(instance, outer)
        is_of_item = self._empty_caches(holders, outer)
        self._undos.append(_Undo(outer, _assign(holders[-1], last, value), is_of_item))
        _store_item(holders, outer)

    def delete(self, instance: Any, deleted: list[list[Step]]) -> list[list[Step]]:
        """Delete the items at the ends of these routes. Return the later route of each holder."""
        for route in deleted:
            self._unshare(instance, route[:-1])
        # A deletion moves the later items of a list, so find all holders first.
        found = [(routes.values_on(instance, route[:-1]), route) for route in deleted]
        keys: dict[int, list[Any]] = collections.defaultdict(list)
        last_holders = {}
        for holders, route in found:
            keys[id(holders[-1])].append(route[-1].key)
            last_holders[id(holders[-1])] = holders[-1], self._empty_caches(holders, route)
        for holder, is_of_item in last_holders.values():
            self._delete_from(holder, keys[id(holder)], is_of_item=is_of_item)
        for holders, route in found:
            _store_item(holders, route)
        return [
            [_moved(step, holder, keys) for step, holder in zip(route[:-1], holders, strict=False)]
            for holders, route in found
        ]

    def finish(self) -> None:
        """End the edit. From now on, only the driver can restore the items of a `SortedDict`."""
        self._undos = [it for it in self._undos if not it.is_of_item]

    def put_back(self, instance: Any) -> None:
        """Undo the edit. No method may have changed the object since the edit."""
        for undo in reversed(self._undos):
            undo.restore(routes.value_at(instance, undo.route))

    def _delete_from(self, holder: Any, keys: list[Any], *, is_of_item: bool) -> None:
        if type(holder) is SortedDict:
            old: dict[Any, Any] = {}
            self._undos.append(_Undo([], lambda _: holder.update(old), is_of_item))
            for key in keys:
                old[key] = holder.pop(key)
            return
        base = parts.container_of(type(holder))
        items = parts.items_of(holder)
        self._undos.append(_Undo([], lambda _: parts.set_items(holder, items), is_of_item))
        for key in keys if base in parts.MAPPINGS else sorted(keys, reverse=True):
            base.__delitem__(holder, key)

    def _empty_caches(self, holders: list[Any], route: list[Step]) -> bool:
        """Empty the caches of a route's holders. Return whether a `SortedDict` is among them."""
        is_of_item = False
        for at, holder in enumerate(holders):
            is_of_item |= type(holder) is SortedDict
            if caches := parts.take_caches(holder):
                self.emptied += caches.values()
                restore = functools.partial(parts.put_caches_back, caches=caches)
                self._undos.append(_Undo(route[:at], restore, is_of_item))
        return is_of_item

    def _unshare(self, instance: Any, route: list[Step]) -> None:
        """Make sure that only this object has the value at the end of a route."""
        if not route or not sharing.may_be_shared(instance, route):
            return
        values = routes.values_on(instance, route)
        # Each item of a `SortedDict` is loaded from its own record.
        if id(values[-1]) in self._unshared or any(type(it) is SortedDict for it in values):
            return
        before = sharing.Contents.of(instance)
        self._undos.append(_Undo([], before.put_into))
        try:
            self.emptied += sharing.unshare(instance, values[-1], self._waits)
        except TypeError as error:
            advice = f"replace the whole attribute {route[0].key!r:.200}, or use a method"
            raise TypeError(f"{error}: {advice}") from None
        self._unshared.add(id(routes.value_at(instance, route)))


def _store_item(holders: list[Any], route: list[Step]) -> None:
    """Store a changed item of a `SortedDict` now, so that a failure can still undo the edit."""
    if at := routes.item_start(holders):
        holders[at - 1][route[at - 1].key] = holders[at]


def _moved(step: Step, holder: Any, deleted: dict[int, list[Any]]) -> Step:
    """Return a step after some deletions. `deleted` has their keys, by the ids of their holders."""
    if step.is_attribute or parts.container_of(type(holder)) not in parts.SEQUENCES:
        return step
    return step._replace(key=step.key - sum(it < step.key for it in deleted.get(id(holder), ())))


def _changed_copy(holder: Any, step: Step, value: Any) -> Any:
    position = storage_of(type(holder)).positions.get(step.key) if step.is_attribute else step.key
    if position is not None and issubclass(type(holder), tuple):
        items = parts.items_of(holder)
        items[position] = value
        return parts.shallow_copy(holder, items)
    copy = parts.shallow_copy(holder)
    _assign(copy, step, value)
    return copy


def _assign(holder: Any, step: Step, value: Any) -> Callable[[Any], None]:
    key = step.key
    if not step.is_attribute:
        base = parts.container_of(type(holder)) or SortedDict
        old = routes.read(holder, step)
        base.__setitem__(holder, key, value)
        return lambda it: base.__setitem__(it, key, old)
    old = parts.attribute(holder, key)
    was_set = key in (parts.fields_set(holder) or ())
    parts.set_attribute(holder, key, value)
    parts.mark(holder, key, is_set=True)

    def restore(changed: Any) -> None:
        parts.set_attribute(changed, key, old)
        parts.mark(changed, key, is_set=was_set)

    return restore
