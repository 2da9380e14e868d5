"""The built-in class `frozendict`, which Python has from version 3.15 on."""

from __future__ import annotations

import builtins
from typing import Any

from concoord._base import rules

CLASS: Any = getattr(builtins, "frozendict", None)
"""The class, or `None` in an older Python."""


def matches(cls: object) -> bool:
    """Return whether a class is `frozendict`, and the running call can send its instances."""
    return CLASS is not None and cls is CLASS and rules.current.sends_frozendicts
