"""The choice of `CONCOORD_COMPAT`. `docs/compatibility.md` lists its effects."""

from __future__ import annotations

import enum

from concoord._concoord import compat_release


class Compat(enum.Enum):
    """The behaviour of a client or a command where releases contradict each other."""

    V2_0 = "2.0"
    V2_1 = "2.1"

    @classmethod
    def from_env(cls) -> Compat:
        """Read the environment variable. Raise `ValueError` if it names no release."""
        return cls(compat_release())
