"""Waits for a condition."""

import time
from collections.abc import Callable
from typing import Any


def until(is_done: Callable[[], Any], seconds: float = 60) -> Any:
    """Wait for a true result, and return it."""
    end = time.monotonic() + seconds
    while not (result := is_done()):
        assert time.monotonic() < end, "the wait has timed out"
        time.sleep(0.05)
    return result
