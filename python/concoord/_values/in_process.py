"""What functions such as `exists` and `remove` need of an object that is in this process."""

from __future__ import annotations

import abc
from typing import Any

from concoord._base import rules
from concoord._values.forwarding import Forwarding


class InProcess(Forwarding, abc.ABC):
    """A result of `concoord.get` or `LocalObjects.get`. Public names belong to its object."""

    __slots__ = ()

    @abc.abstractmethod
    def _concoord_object_name(self) -> str:
        """Return the name of the object."""

    @abc.abstractmethod
    def _concoord_exists(self) -> bool:
        """Return whether the object exists."""

    @abc.abstractmethod
    def _concoord_create(self, args: Any, kwargs: Any) -> Any:
        """Create the object. Return False if it exists."""

    @abc.abstractmethod
    def _concoord_remove(self) -> bool:
        """Remove the object, and return whether it existed."""

    def _concoord_remove_with(self, *, erase: bool, wait: bool | None, force: bool) -> bool:
        """Do the work of `concoord.remove`. A method can use none of its options."""
        if force:
            raise TypeError("a method can't force a removal: correct the hook, or omit force")
        if wait is not None and not rules.current.explains_waiting_removal:
            raise TypeError("remove() got an unexpected keyword argument 'wait'")
        if wait:
            raise RuntimeError("a method can't wait for a cascade, which runs after it: omit wait")
        if erase:
            raise RuntimeError("a method can't erase an object: remove it, and erase it from a job")
        return self._concoord_remove()

    def _concoord_edit(self, arguments: dict[str, Any]) -> Any:
        raise RuntimeError("a method can't edit an object: call a method of that object")
