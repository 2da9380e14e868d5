"""The marks of `@internal`, `@recorded` and `@unrecorded`, which must not get lost."""

from __future__ import annotations

from types import FunctionType
from typing import Any


class InheritedMark:
    """A mark on a method that survives other decorators, and also covers overriding methods."""

    def __init__(self, name: str) -> None:
        """Create the mark of the decorator with this name."""
        self._name = name
        self.attribute = f"__concoord_{name}__"
        self._marked: set[tuple[str, str]] = set()
        """The module and qualified name of each marked method.

        This list is needed because another decorator may hide the attribute that `put_on` sets.
        """

    def put_on(self, target: object) -> None:
        """Mark a method or a class."""
        function: Any = getattr(target, "__func__", target)
        if not callable(function):
            message = f"concoord.{self._name} needs a method, not a {type(target).__name__}"
            raise TypeError(message)
        setattr(function, self.attribute, True)
        self._marked.add((function.__module__, getattr(function, "__qualname__", "")))

    def methods_of(self, cls: type) -> set[str]:
        """Return the names of the marked methods of a class."""
        return {
            name
            for base in cls.__mro__
            for name, attribute in vars(base).items()
            if self._is_on(attribute)
            or (base.__module__, f"{base.__qualname__}.{name}") in self._marked
        }

    def _is_on(self, attribute: object) -> bool:
        # Not `isinstance` or `hasattr` on any attribute, which would run the code of lazy objects.
        if type(attribute) in (staticmethod, classmethod):
            attribute = attribute.__func__  # type: ignore[attr-defined]
        return type(attribute) is FunctionType and hasattr(attribute, self.attribute)


INTERNAL, UNRECORDED = InheritedMark("internal"), InheritedMark("unrecorded")
RECORDED = InheritedMark("recorded")
