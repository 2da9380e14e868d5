"""Logs the exceptions of users' tasks."""

from __future__ import annotations

import logging

from concoord._base import tracebacks

WHERE_DETAILS_ARE = "`concoord jobs show` has the details."


def log_failure(log: logging.Logger, level: int, text: str, error: BaseException) -> None:
    """Log `text` with the class and the frames of `error`.

    The text of an exception may repeat an argument, such as a password. So only a logger of the
    level `DEBUG` gets the exception itself.
    """
    if log.isEnabledFor(logging.DEBUG):
        log.log(level, "%s", text, exc_info=error)
    elif log.isEnabledFor(level):
        advice = f"(At the level DEBUG, the logger {log.name} adds the texts of exceptions.)"
        log.log(level, "%s\n%s%s", text, tracebacks.without_values(error), advice)
