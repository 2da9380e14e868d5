"""Reads the variable `CONCOORD_COMPAT`. `docs/compatibility.md` lists its effects."""

from __future__ import annotations

import enum
import os

from concoord._concoord import compat_release


class Compat(enum.Enum):
    """The release whose behaviour a client or a command follows where releases differ."""

    V2_0 = "2.0"
    V2_1 = "2.1"
    V2_2 = "2.2"
    """The default."""

    @classmethod
    def from_env(cls) -> Compat:
        """Read the environment variable. Raise `ValueError` if it names no release."""
        release = cls(compat_release())
        # The extension knows no difference between 2.1 and later releases.
        if release is cls.V2_1 and release.value not in os.environ.get("CONCOORD_COMPAT", ""):
            return cls.V2_2
        return release
