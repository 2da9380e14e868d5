"""Prints the messages of commands safely, since they may quote users' code, paths and data."""

from __future__ import annotations

import logging
import sys
from typing import TextIO


def one_line(text: object) -> str:
    """Escape all that is not printable, so that a terminal shows it and does not obey it."""
    return "".join(it if it.isprintable() else ascii(it)[1:-1] for it in str(text))


def harmless(text: object) -> str:
    """Escape a text, and indent its further lines, so that none passes for another message."""
    return "\n  ".join(map(one_line, str(text).split("\n")))


def write(text: str, to: TextIO | None = None) -> None:
    """Print text that is escaped already, also if the output has no encoding for some of it."""
    to = to or sys.stdout
    encoding = getattr(to, "encoding", None) or "utf-8"
    to.write(text.encode(encoding, "backslashreplace").decode(encoding) + "\n")


def complain(command: str, text: object) -> None:
    """Print an error or a warning of a command."""
    write(f"{command}: {harmless(text)}", sys.stderr)


class HarmlessFormatter(logging.Formatter):
    """Escapes control characters in log records, so that a terminal does not obey them."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the text of a record."""
        return harmless(super().format(record))
