"""Makes the changes of an edit in a hosted object, and takes them back for an undo.

A mutable holder is changed in place, as a method would do. An immutable one, such as a tuple or a
frozen dataclass, is replaced by a changed copy. The cached properties of all holders are emptied.
"""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base.paths import storage_of
from concoord._host.editing import parts, routes, sharing
from concoord._host.runtime.sorted_dict import SortedDict

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._host.editing.routes import Step


class _Undo(NamedTuple):
    """Takes back one change. It keeps no holder, which would then count as shared."""

    route: list[Step]
    restore: Callable[[Any], None]
    """Takes the value at the end of the route."""


class Changes:
    """The changes of one edit."""

    def __init__(self, waits: Any) -> None:
        """Begin an edit. `waits` has the timers and the parked calls of the object."""
        self._waits = waits
        self._undos: list[_Undo] = []
        self._undos_of_items: list[_Undo] = []
        self._unshared: set[int] = set()

    def replace(self, instance: Any, route: list[Step], value: Any) -> None:
        """Store a value at the end of a route."""
        *outer, last = route
        if outer and parts.is_immutable(routes.value_at(instance, outer)):
            copy = _changed_copy(routes.value_at(instance, outer), last, value)
            self.replace(instance, outer, copy)
        elif not outer and issubclass(type(instance), tuple):
            raise TypeError("an object that is itself a tuple can't be edited")
        else:
            self._change(instance, outer, lambda it: _assign(it, last, value))

    def delete(self, instance: Any, route: list[Step]) -> None:
        """Delete the item at the end of a route."""
        self._change(instance, route[:-1], lambda it: _delete(it, route[-1].key))

    def finish(self) -> None:
        """End the edit. From now on, only the driver can restore the items of a `SortedDict`."""
        self._undos_of_items.clear()

    def put_back(self, instance: Any) -> None:
        """Undo the edit. No method may have changed the object since the edit."""
        for undos in self._undos_of_items, self._undos:
            for route, restore in reversed(undos):
                restore(routes.value_at(instance, route))

    def _change(
        self, instance: Any, route: list[Step], change: Callable[[Any], Callable[[Any], None]]
    ) -> None:
        """Change the value at the end of a route. `change` returns the function that undoes it."""
        if not route:
            self._empty_caches(instance, route, self._undos)
            self._undos.append(_Undo(route, change(instance)))
            return
        self._unshare(instance, route)
        holders = routes.values_on(instance, route)
        mapping_at = next((at for at, it in enumerate(holders) if type(it) is SortedDict), None)
        for at, holder in enumerate(holders):
            is_stored_apart = mapping_at is not None and at >= mapping_at
            undos = self._undos_of_items if is_stored_apart else self._undos
            self._empty_caches(holder, route[:at], undos)
        undos.append(_Undo(route, change(holders[-1])))
        if mapping_at is not None and mapping_at < len(route):
            # Store the item now, so that a failure can still undo the edit.
            holders[mapping_at][route[mapping_at].key] = holders[mapping_at + 1]

    @staticmethod
    def _empty_caches(holder: Any, route: list[Step], undos: list[_Undo]) -> None:
        if caches := parts.take_caches(holder):
            undos.append(_Undo(route, functools.partial(parts.put_caches_back, caches=caches)))

    def _unshare(self, instance: Any, route: list[Step]) -> None:
        """Make sure that only this object has the value at the end of a route."""
        for at, step in enumerate(route):
            if routes.is_default(routes.value_at(instance, route[:at]), step):
                own = route[: at + 1]
                self.replace(instance, own, routes.value_at(instance, own))
        if not sharing.may_be_shared(instance, route):
            return
        values = routes.values_on(instance, route)
        # Each item of a `SortedDict` is loaded from its own record.
        if id(values[-1]) in self._unshared or any(type(it) is SortedDict for it in values):
            return
        before = sharing.Contents.of(instance)
        self._undos.append(_Undo([], before.put_into))
        try:
            sharing.unshare(instance, values[-1], self._waits)
        except TypeError as error:
            advice = f"replace the whole attribute {route[0].key!r:.200}, or use a method"
            raise TypeError(f"{error}: {advice}") from None
        self._unshared.add(id(routes.value_at(instance, route)))


def _changed_copy(holder: Any, step: Step, value: Any) -> Any:
    position = storage_of(type(holder)).positions.get(step.key) if step.is_attribute else step.key
    if position is not None and issubclass(type(holder), tuple):
        items = parts.items_of(holder)
        items[position] = value
        copy = parts.shallow_copy(holder, items)
    else:
        copy = parts.shallow_copy(holder)
        _assign(copy, step, value)
    parts.take_caches(copy)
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


def _delete(holder: Any, key: Any) -> Callable[[Any], None]:
    if type(holder) is SortedDict:
        old = holder.pop(key)
        return lambda it: it.__setitem__(key, old)
    items = parts.items_of(holder)
    parts.container_of(type(holder)).__delitem__(holder, key)
    return lambda it: parts.set_items(it, items)
