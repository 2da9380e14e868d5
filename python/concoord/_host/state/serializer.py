"""Converts objects to values that can be pickled.

A class may define its own format: `__concoord_snapshot__` returns the value to pickle, and
`__concoord_restore__` restores it in a new object.
"""

from __future__ import annotations

import pickle
from typing import TYPE_CHECKING, Any

from concoord._host.code.load import LoadError
from concoord._host.state import pickling

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

SNAPSHOT, RESTORE = "__concoord_snapshot__", "__concoord_restore__"
DEPTH_MAX = 32
ATTRIBUTES_MAX = 3
"""Calls wait while a failed checkpoint searches, and each level may pickle the whole object."""


class ObjectSerializer:
    """Converts the objects of a class to values that can be pickled, and back."""

    def __init__(self, cls: type, create: Callable[[str], Any]) -> None:
        """Store the class, and a function that creates a new object with a name."""
        self._class = cls
        self._create = create
        has_snapshot, has_restore = hasattr(cls, SNAPSHOT), hasattr(cls, RESTORE)
        if has_snapshot != has_restore:
            present, missing = (SNAPSHOT, RESTORE) if has_snapshot else (RESTORE, SNAPSHOT)
            message = f"{cls.__qualname__} defines {present} but no {missing}: it needs both"
            raise LoadError(message)
        self.has_hooks = has_snapshot

    def to_value(self, instance: Any) -> Any:
        """Return the value to pickle for an object."""
        # The tuple marks the format: an upgrade may add the hooks to a class.
        return (getattr(instance, SNAPSHOT)(),) if self.has_hooks else instance

    def from_value(self, value: Any, name: str = "") -> Any:
        """Return the object for a value that `to_value` returned."""
        if type(value) is tuple:
            instance = self._create(name)
            getattr(instance, RESTORE)(*value)
            return instance
        if type(value) is not self._class:
            message = f"the state is of class {type(value).__qualname__}"
            raise TypeError(message)
        return value

    def is_instance(self, value: Any) -> bool:
        """Return whether a value has exactly the class."""
        return type(value) is self._class

    def check(self, name: str, instance: Any) -> None:
        """Raise `LoadError` if a new object can't be pickled, and name the part that can't.

        Otherwise the first snapshot would fail, perhaps hours later.
        """
        try:
            value = pickling.dumps(self.to_value(instance))
            self.from_value(pickle.loads(value))  # noqa: S301 - this process has just written the pickle
        except Exception as error:
            part = SNAPSHOT if self.has_hooks else _unpicklable_part(instance, "self", set())
            part = "its state" if part == "self" else part
            message = f"{name} can't be replicated: {part} can't be pickled: {describe(error)}"
            raise LoadError(message) from error


def unpicklable_attribute(instance: Any) -> str | None:
    """Return the dotted attribute that can't be pickled. It omits keys, which are data of users."""
    path, owners = "self", [instance]

    def omit_owners(value: Any) -> Any:
        # A part is not to blame if it only refers back.
        return (object, ()) if any(value is it for it in owners) else NotImplemented

    for _ in range(ATTRIBUTES_MAX):
        for name, part in _attributes(owners[-1]).items():
            if not can_pickle(part, reducer_override=omit_owners):
                path += f".{name}"
                owners.append(part)
                break
        else:
            break
    return None if path == "self" else path


def _unpicklable_part(value: Any, path: str, seen: set[int]) -> str:
    """Return the path of the innermost part of a value that can't be pickled."""
    seen.add(id(value))
    if len(seen) > DEPTH_MAX:
        return path
    for step, part in _parts(value):
        if id(part) not in seen and not can_pickle(part):
            return _unpicklable_part(part, path + step, seen)
    return path


def _parts(value: Any) -> Iterator[tuple[str, Any]]:
    if isinstance(value, dict):
        yield from ((f"[{key!r}]", part) for key, part in value.items())
    elif isinstance(value, (list, tuple)):
        yield from ((f"[{at}]", part) for at, part in enumerate(value))
    yield from ((f".{name}", part) for name, part in _attributes(value).items())


def _attributes(value: Any) -> dict[str, Any]:
    slots = {
        name: getattr(value, name)
        for cls in type(value).__mro__
        for name in vars(cls).get("__slots__", ())
        if hasattr(value, name)
    }
    return {**getattr(value, "__dict__", {}), **slots}


def can_pickle(value: Any, **hooks: Any) -> bool:
    """Return whether a value can be pickled and loaded."""
    try:
        pickle.loads(pickling.dumps(value, **hooks))  # noqa: S301 - this process has just written the pickle
    except Exception:
        return False
    return True


def describe(error: BaseException) -> str:
    """Return the class and the message of an exception."""
    return f"{type(error).__name__}: {error}" if str(error) else type(error).__name__
