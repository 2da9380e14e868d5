"""Gives warnings to the program that uses this package."""

from __future__ import annotations

import sys
import warnings
from typing import TYPE_CHECKING, NamedTuple

from concoord.exception import ConcoordWarning

if TYPE_CHECKING:
    from types import FrameType


class _Caller(NamedTuple):
    """The line of the program that has called this package."""

    frame: FrameType
    level: int
    """Its `stacklevel`, for a function that has called `_caller`."""


def show(texts: list[str], *, may_raise: bool = True) -> None:
    """Show the warnings that have come with a reply.

    The call has run. So only a filter for `ConcoordWarning` itself makes it raise one, and not the
    filter for all warnings that many test suites have.
    """
    for text in texts:
        caller = _caller()
        try:
            warnings.warn(text, ConcoordWarning, stacklevel=caller.level)
        except ConcoordWarning as warning:
            is_asked = any(it[0] == "error" and it[2] is ConcoordWarning for it in warnings.filters)
            if may_raise and is_asked:
                raise
            file = caller.frame.f_code.co_filename
            warnings.showwarning(warning, ConcoordWarning, file, caller.frame.f_lineno)


def warn(message: str) -> None:
    """Warn of a mistake that this process has found."""
    warnings.warn(message, stacklevel=_caller().level)


def _caller() -> _Caller:
    level = 1
    frame = sys._getframe(1)  # noqa: SLF001 - documented
    while frame.f_back and _is_own(frame):
        level += 1
        frame = frame.f_back
    return _Caller(frame, level)


def _is_own(frame: FrameType) -> bool:
    is_generated = frame.f_code.co_filename.startswith("<proxy of ")
    module = frame.f_globals.get("__name__", "")
    return is_generated or module.startswith("concoord.")
