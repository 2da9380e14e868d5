"""What `exists`, `create` and `remove` need of an object that is in this process."""

from __future__ import annotations

import abc
from typing import Any

from concoord._values.forwarding import Forwarding


class InProcess(Forwarding, abc.ABC):
    """A result of `concoord.get` or `LocalObjects.get`. Public names belong to its object."""

    __slots__ = ()

    @abc.abstractmethod
    def _concoord_exists(self) -> bool:
        """Return whether the object exists."""

    @abc.abstractmethod
    def _concoord_create(self, args: Any, kwargs: Any) -> Any:
        """Create the object. Return False if it exists."""

    @abc.abstractmethod
    def _concoord_remove(self) -> bool:
        """Remove the object, and return whether it existed."""

    def _concoord_erase(self) -> bool:
        raise RuntimeError("a method can't erase an object: remove it, and erase it from a job")
