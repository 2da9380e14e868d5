"""Waits for a condition."""

import resource
import time
from collections.abc import Callable, Iterator
from typing import Any


def until(is_done: Callable[[], Any], seconds: float = 60) -> Any:
    """Wait for a true result, and return it."""
    for _ in attempts(seconds):
        if result := is_done():
            return result
    raise AssertionError("the wait has timed out")


def attempts(seconds: float) -> Iterator[None]:
    """Yield once for each attempt of a wait, with pauses in between, until the time is over.

    An attempt that runs a command such as `concoord status` takes processor time from the replicas
    and from other tests. So the pauses after such attempts grow with the wait, to half a second.
    """
    start = time.monotonic()
    while True:
        before = _seconds_of_commands()
        yield
        waited = time.monotonic() - start
        if waited >= seconds:
            return
        cost = _seconds_of_commands() - before
        time.sleep(max(0.05, min(10 * cost, waited / 2, 0.5)))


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


def _seconds_of_commands() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
