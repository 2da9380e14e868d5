"""Gives the lines of `logging` their level and their object, for the log of the replica."""

from __future__ import annotations

import logging
import sys
from typing import Any

from concoord._host.runtime import scope
from concoord._host.runtime.prints import is_marked

LEVELS = {logging.ERROR: "ERROR", logging.WARNING: "WARNING", logging.INFO: "INFO"}
"""The replica knows these prefixes."""


def install() -> None:
    """Adapt all handlers that write to the replica. One of ours would disable `basicConfig`."""
    handler_class: Any = logging.StreamHandler
    handler_class.format = _format


def _format(handler: logging.StreamHandler[Any], record: logging.LogRecord) -> str:
    text = logging.Handler.format(handler, record)
    if handler.stream not in (sys.__stderr__, sys.__stdout__) and not is_marked(handler.stream):
        return text
    level = next((name for least, name in LEVELS.items() if record.levelno >= least), "INFO")
    text, current = text.removeprefix(f"{record.levelname}:"), scope.current
    where = f"{current.class_name} {current.name!r:.200}: " if current.class_name else ""
    return "\n".join(f"{level}: {line}" for line in f"{where}{text}".split("\n"))
