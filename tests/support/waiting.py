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


def retried(call: Callable[[], Any], seconds: float = 60) -> Any:
    """Repeat a call while it times out, and return its result.

    A test that needs a proxy with a short timeout prepares that proxy with this function. On a busy
    machine, a healthy replica can miss the timeout.
    """
    end = time.monotonic() + seconds
    while True:
        try:
            return call()
        except (ConnectionError, TimeoutError):
            if time.monotonic() > end:
                raise
