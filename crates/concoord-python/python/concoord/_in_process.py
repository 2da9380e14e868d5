"""What `concoord.exists` and `concoord.remove` need of an object that is in this process."""

from __future__ import annotations

import abc


class InProcess(abc.ABC):
    """A result of `concoord.get` or `LocalObjects.get`. Public names belong to its object."""

    __slots__ = ()

    @abc.abstractmethod
    def _concoord_exists(self) -> bool:
        """Return whether the object exists."""

    @abc.abstractmethod
    def _concoord_remove(self) -> bool:
        """Remove the object, and return whether it existed."""
