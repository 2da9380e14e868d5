"""Reports the values that a program can't read, since its class of a model lacks their fields."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import logging
import sys
from typing import TYPE_CHECKING

from concoord._base import rules
from concoord._values import caller_warnings

if TYPE_CHECKING:
    from collections.abc import Iterator

NAMED_MAX = 5

_collected: contextvars.ContextVar[list[str]] = contextvars.ContextVar("dropped values")


def note(cls: type, fields: set[str]) -> None:
    """Report these fields, which a model only sends on. A job may need their values."""
    for field in sorted(fields)[:NAMED_MAX]:
        report(
            f"{cls.__qualname__} lacks the field {field!r:.80}, so this program can't read its "
            "value: if the class calls it otherwise, add this name as an alias"
        )


def note_for_old_versions(cls: type, fields: set[str], *, is_argument: bool) -> None:
    """Before cluster version 6, such fields are dropped. The reply warns of an argument's."""
    if is_argument:
        for field in sorted(fields)[:NAMED_MAX]:
            caller_warnings.add(
                f"{cls.__qualname__} lacks the field {field!r:.80}, so its value is dropped: if "
                "the class in this program calls it otherwise, add this name as an alias"
            )


def report(text: str) -> None:
    """Report any problem with such a model."""
    if (collected := _collected.get(None)) is None:
        _warn_once(text)
    else:
        collected.append(text)


@contextlib.contextmanager
def collecting() -> Iterator[list[str]]:
    """List the reports of a block, and don't log them."""
    before = _collected.set([])
    try:
        yield _collected.get()
    finally:
        _collected.reset(before)


@functools.lru_cache(maxsize=1024)
def _warn_once(text: str) -> None:
    if rules.is_worker:
        # Replicas get here in different steps, so no handler of the user may run.
        sys.stderr.write(f"WARNING: {text}\n")
    else:
        logging.getLogger("concoord").warning("%s", text)
