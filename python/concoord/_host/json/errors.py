"""The refusal of arguments, which names their fields."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")

Path = tuple[object, ...]
"""The keys and indexes that lead to a part of a value."""

ERRORS_MAX = 20
KEY_CHARS_MAX = 100
MESSAGE_CHARS_MAX = 500


class MismatchError(Exception):
    """Parts of a value contradict their types."""

    def __init__(self, *flaws: str | tuple[Path, str]) -> None:
        """Take a message for each part. A message without a path concerns the whole value."""
        self.flaws = [((), it) if isinstance(it, str) else it for it in flaws[:ERRORS_MAX]]

    def within(self, key: object) -> MismatchError:
        """Return this error as seen from the container that holds the value under `key`."""
        return MismatchError(*(((key, *path), message) for path, message in self.flaws))


def refusal(flaws: list[tuple[Path, str]]) -> TypeError:
    """Return what the client gets, from a path and a message for each invalid part."""
    errors = [
        {"field": "".join(map(_step, path)).lstrip("."), "message": text[:MESSAGE_CHARS_MAX]}
        for path, text in flaws[:ERRORS_MAX]
    ]
    error = TypeError("; ".join(f"{it['field']}: {it['message']}" for it in errors))
    vars(error)["invalid_arguments"] = errors  # `json_mark.rs` reads it
    return error


def constructed(create: Callable[[], T]) -> T:
    """Call code of the user that may check a value, such as `__post_init__`."""
    try:
        return create()
    except (ValueError, TypeError, AssertionError) as error:
        raise MismatchError(str(error) or type(error).__name__) from None


def _step(key: object) -> str:
    if isinstance(key, int) and key.bit_length() <= KEY_CHARS_MAX:
        return f"[{key}]"
    if not isinstance(key, str):
        return "[...]"
    key = key[:KEY_CHARS_MAX]
    return f".{key}" if key.isidentifier() else f"[{json.dumps(key, ensure_ascii=False)}]"
