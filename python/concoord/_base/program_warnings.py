"""Issues Python warnings that point to the line of the user's program, not to this package."""

from __future__ import annotations

import sys
import warnings
from typing import TYPE_CHECKING, NamedTuple

from concoord.exception import ConcoordWarning

if TYPE_CHECKING:
    from types import FrameType


class _Caller(NamedTuple):
    """The innermost stack frame outside this package: the place where the user's code called it."""

    frame: FrameType
    level: int
    """The `stacklevel` at which `warnings.warn` finds this frame, in the caller of `_caller`."""


def show(texts: list[str]) -> None:
    """Issue a `ConcoordWarning` for each warning in the reply to a call.

    The call has already taken effect, so an exception would mislead. A warning is therefore raised
    only if the program has set the filter "error" for `ConcoordWarning` specifically. If it turns
    all warnings into errors, as many test suites do, the warning is only printed.
    """
    for text in texts:
        caller = _caller()
        try:
            warnings.warn(text, ConcoordWarning, stacklevel=caller.level)
        except ConcoordWarning as warning:
            is_asked = any(it[0] == "error" and it[2] is ConcoordWarning for it in warnings.filters)
            if is_asked:
                raise
            file = caller.frame.f_code.co_filename
            warnings.showwarning(warning, ConcoordWarning, file, caller.frame.f_lineno)


def warn(message: str) -> None:
    """Warn of a mistake that this process has detected itself, as opposed to a replica."""
    warnings.warn(message, stacklevel=_caller().level)


def _caller() -> _Caller:
    level = 1
    frame = sys._getframe(1)  # noqa: SLF001 - Python documents this function
    while frame.f_back and _is_own(frame):
        level += 1
        frame = frame.f_back
    return _Caller(frame, level)


def _is_own(frame: FrameType) -> bool:
    is_generated = frame.f_code.co_filename.startswith("<proxy of ")
    module = frame.f_globals.get("__name__", "")
    return is_generated or module.startswith("concoord.")
