"""Checks that the changes of an edit are still there after the object is saved and loaded.

A class with a hook such as `__getstate__` decides itself what is stored. Only a trial can show
whether that includes an edited value. Routes without such a class need no trial.
"""

from __future__ import annotations

import functools
import pickle
from typing import TYPE_CHECKING, Any

from concoord._base.paths import MISSING
from concoord._host.editing import parts, routes
from concoord._host.runtime.determinism import Apart
from concoord._host.runtime.scope import Separate
from concoord._host.runtime.sorted_dict import SortedDict
from concoord._host.state import layouts, pickling
from concoord._host.state.serializer import describe

if TYPE_CHECKING:
    from collections.abc import Callable

    from concoord._host.editing.routes import Step
    from concoord._host.state.serializer import ObjectSerializer

_has_own_format: Callable[[type], bool] = functools.lru_cache(maxsize=1024)(layouts.has_own_format)


class Trial:
    """Saves and loads one object, or single items of it."""

    def __init__(self, serializer: ObjectSerializer, name: str, instance: Any) -> None:
        """Take the object."""
        self._serializer = serializer
        self._name = name
        self._instance = instance
        self._could_be_saved: bool | None = None

    def begin(self, changed: dict[str, list[Step]]) -> dict[str, list[Step]]:
        """Take the paths and routes that are about to change, and return what needs `check`."""
        hooked = {path: route for path, route in changed.items() if self._needs_trial(route)}
        if hooked and self._could_be_saved is None:
            self._could_be_saved = self._can_be_saved()
        return hooked

    def check(self, hooked: dict[str, list[Step]], *, are_deleted: bool) -> None:
        """Raise `TypeError` unless the changes last. A deletion has the route of its holder."""
        loaded: dict[int, Any] = {}
        for path, route in hooked.items():
            start, rest = self._record_of(route)
            try:
                if id(start) not in loaded:
                    loaded[id(start)] = self._reloaded(start)
            except MemoryError:
                raise
            except Exception as error:
                # An edit must be able to repair one of several values that can't be pickled.
                if not self._could_be_saved:
                    continue
                reason = f"the object could not be saved and loaded after the edit of {path!r}"
                raise TypeError(f"{reason}: {describe(error)}") from None
            now = routes.value_at(start, rest)
            later = routes.value_at(loaded[id(start)], rest)
            if not (_have_same_length(now, later) if are_deleted else _are_equal(now, later)):
                raise TypeError(
                    f"the edit of {path!r} would be lost when the object is next loaded, because "
                    "a hook such as __getstate__ does not store that value as it is: edit the "
                    "value from which it is computed, or use a method"
                )

    def _needs_trial(self, route: list[Step]) -> bool:
        if len(route) == 1:
            return _has_own_format(type(self._instance))
        holders = routes.values_on(self._instance, route[:-1])
        if type(holders[-1]) is SortedDict:
            return False
        return any(
            _has_own_format(parts.stored_type(it))
            for it in holders[routes.item_start(holders) or 0 :]
        )

    def _record_of(self, route: list[Step]) -> tuple[Any, list[Step]]:
        """Return the object or the item whose record has the end of a route, and the rest of it."""
        values = routes.values_on(self._instance, route)
        start = routes.item_start(values) or 0
        return values[start], route[start:]

    def _can_be_saved(self) -> bool:
        try:
            self._reloaded(self._instance)
        except MemoryError:
            raise
        except Exception:
            return False
        return True

    def _reloaded(self, value: Any) -> Any:
        is_object = value is self._instance
        with Apart(), Separate(self._name):
            pickled = pickling.dumps(self._serializer.to_value(value) if is_object else value)
            loaded = pickle.loads(pickled)  # noqa: S301 - this process has just written the pickle
            return self._serializer.from_value(loaded, self._name) if is_object else loaded


def _have_same_length(now: Any, later: Any) -> bool:
    return later is not MISSING and len(parts.items_of(now)) == len(parts.items_of(later))


def _are_equal(now: Any, later: Any) -> bool:
    if parts.stored_type(now) is not parts.stored_type(later):
        return False
    with Apart():
        return pickling.dumps(now) == pickling.dumps(later) or (now == later) is True
