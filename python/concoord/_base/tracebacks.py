"""Formats tracebacks so that the text is the same on every replica."""

from __future__ import annotations

import os
import re
import sys
import traceback

from concoord._base import rules

CUT_LENGTH = 4096
"""How much remains of a message that is too large for a reply."""

OWN_FILES, IMPORT_FILES = "concoord/_", ("importlib/", "<frozen importlib")

ADDRESS = re.compile(r" at 0x[0-9a-f]{6,}")
"""The default `repr` contains an address, which differs between replicas."""

INPUT = re.compile(r", input_value=.{0,200}?(?=, input_type=)")
"""Matches the input that pydantic quotes in an error. It may contain part of an address."""


def text(error: BaseException) -> str:
    """Format a traceback with the user's frames. Name files as they are imported."""
    summary = traceback.TracebackException.from_exception(error)
    _shorten(summary)
    return "".join(map(_without_addresses, summary.format()))


def frames(error: BaseException) -> str:
    """Format the traceback of an exception that is too large, without its message and causes."""
    summary = traceback.TracebackException(Exception, Exception(), error.__traceback__)
    _shorten(summary)
    last = f"{type(error).__qualname__}: [cut: the exception is too large for a reply]\n"
    return "".join(["Traceback (most recent call last):\n", *summary.stack.format(), last])


def without_values(error: BaseException) -> str:
    """Format the frames and the class of an exception and of its causes, but not their texts.

    The exception itself comes last.
    """
    parts: list[str] = []
    seen: set[int] = set()
    waiting = [error]
    while waiting:
        cause = waiting.pop()
        if id(cause) in seen:
            continue
        seen.add(id(cause))
        summary = traceback.TracebackException(Exception, Exception(), cause.__traceback__)
        _shorten(summary)
        lines = "".join(summary.stack.format())
        parts.append(f"Traceback (most recent call last):\n{lines}{type(cause).__qualname__}\n")
        earlier = cause.__cause__ if cause.__suppress_context__ else cause.__context__
        if earlier is not None:
            waiting.append(earlier)
        if isinstance(cause, BaseExceptionGroup):
            waiting.extend(cause.exceptions)
    return "\n".join(reversed(parts))


def cut(part: object) -> str | bytes:
    """Return what remains of a large argument or attribute of an exception."""
    if isinstance(part, str):
        return f"{part[:CUT_LENGTH]} [cut: {len(part)} characters in all]"
    if isinstance(part, bytes):
        return part[:CUT_LENGTH] + f" [cut: {len(part)} bytes in all]".encode()
    return f"[cut: a large {type(part).__qualname__}]"


def user_text(error: BaseException) -> str:
    """Format a traceback as `text` does, and without the frames of the import system."""
    summary = traceback.TracebackException.from_exception(error)
    _shorten(summary)
    summary.stack[:] = [it for it in summary.stack if not it.filename.startswith(IMPORT_FILES)]
    return "".join(summary.format()).rstrip()


def _without_addresses(part: str) -> str:
    """Return a part of a traceback. If it is an error of pydantic, leave out what may differ."""
    is_pydantic = part.lstrip(" |").startswith("pydantic_core._pydantic_core.ValidationError: ")
    return (
        ADDRESS.sub("", INPUT.sub("", part)) if is_pydantic and rules.current.knows_models else part
    )


def _shorten(summary: traceback.TracebackException | None) -> None:
    while summary is not None:
        for frame in summary.stack:
            frame.line  # noqa: B018 - loads the line by the file name, which changes below
            frame.filename = _relative(frame.filename)
        summary.stack[:] = [it for it in summary.stack if not it.filename.startswith(OWN_FILES)]
        for inner in getattr(summary, "exceptions", None) or ():
            _shorten(inner)
        _shorten(summary.__cause__)
        summary = summary.__context__


def _relative(filename: str) -> str:
    folders = [os.path.join(folder, "") for folder in sys.path if folder]  # noqa: PTH118
    matching = [folder for folder in folders if filename.startswith(folder)]
    return filename[len(max(matching, key=len)) :] if matching else filename
