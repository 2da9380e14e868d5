"""Reads the variable `CONCOORD_COMPAT`. `docs/compatibility.md` lists its effects."""

from __future__ import annotations

import enum

from concoord._base import rules
from concoord._concoord import compat_release


class Compat(enum.Enum):
    """The release whose behaviour a client or a command follows where releases differ."""

    V2_0 = "2.0"
    V2_1 = "2.1"
    V2_2 = "2.2"
    LATEST = "latest"
    """The default."""

    @classmethod
    def from_env(cls) -> Compat:
        """Read the environment variable. Raise `ValueError` if it names no release.

        A worker ignores the variable, because all replicas must compute the same results.
        """
        if rules.is_worker:
            return cls.LATEST
        return cls(compat_release())

    def includes(self, release: Compat) -> bool:
        """Return whether this setting asks for the behaviour of a release, or of an earlier one."""
        return _OLDEST_FIRST.index(self) <= _OLDEST_FIRST.index(release)


_OLDEST_FIRST = list(Compat)


def follows_2_2() -> bool:
    """Return whether this program asks for the behaviour of release 2.2 where 2.3 differs."""
    return Compat.from_env().includes(Compat.V2_2)
