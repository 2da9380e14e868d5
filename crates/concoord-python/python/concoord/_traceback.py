"""Formats tracebacks so that the text is the same on every replica."""

from __future__ import annotations

import os
import sys
import traceback


def text(error: BaseException) -> str:
    """Format a traceback. Name files as they are imported, without the folder they are in."""
    summary = traceback.TracebackException.from_exception(error)
    _shorten(summary)
    return "".join(summary.format())


def user_text(error: BaseException) -> str:
    """Format a traceback, without the frames of ConCoord and of the import system."""
    summary = traceback.TracebackException.from_exception(error)
    _shorten(summary)
    hidden = ("concoord/_", "importlib/", "<frozen importlib")
    summary.stack[:] = [frame for frame in summary.stack if not frame.filename.startswith(hidden)]
    return "".join(summary.format()).rstrip()


def _shorten(summary: traceback.TracebackException | None) -> None:
    while summary is not None:
        for frame in summary.stack:
            frame.line  # noqa: B018 - loads the line by the file name, which changes below
            frame.filename = _relative(frame.filename)
        for inner in getattr(summary, "exceptions", None) or ():
            _shorten(inner)
        _shorten(summary.__cause__)
        summary = summary.__context__


def _relative(filename: str) -> str:
    folders = [os.path.join(folder, "") for folder in sys.path if folder]  # noqa: PTH118
    matching = [folder for folder in folders if filename.startswith(folder)]
    return filename[len(max(matching, key=len)) :] if matching else filename
