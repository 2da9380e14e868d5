"""The threads of the loads: their pace, their counts and their failures."""

from __future__ import annotations

import collections
import itertools
import threading
import time
import traceback
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

STALL_SECONDS = 300
"""The run fails if a thread makes no progress for so long."""

LEAD_MAX = 500
"""A writer waits if it is so far ahead of a reader. The cluster keeps more than that."""


class CheckError(Exception):
    """The cluster has broken a promise."""


def require(is_true: object, problem: str) -> None:
    """Fail the run unless a condition holds."""
    if not is_true:
        raise CheckError(problem)


def wait_until(condition: Callable[[], object], what: str, pause: float = 0.1) -> None:
    """Wait for a condition, and fail the run if it stays false."""
    deadline = time.monotonic() + STALL_SECONDS
    while not condition():
        require(time.monotonic() < deadline, f"waited {STALL_SECONDS} s in vain until {what}")
        time.sleep(pause)


class Threads:
    """Runs functions, and collects what they count and raise."""

    def __init__(self) -> None:
        """Start no thread yet."""
        self.stopping = threading.Event()
        self.unpaused = threading.Event()
        """While this is clear, no turn of `paced` begins."""
        self.unpaused.set()
        self.counts = collections.Counter[str]()
        self._lock = threading.Lock()
        self._failures: list[str] = []
        self._progress: dict[threading.Thread, float] = {}

    def start(self, function: Callable[..., None], *args: object) -> threading.Thread:
        """Call a function in a new thread."""

        def run() -> None:
            try:
                function(*args)
            except BaseException:
                self._failures.append(traceback.format_exc())

        thread = threading.Thread(target=run, name=function.__qualname__, daemon=True)
        self._progress[thread] = time.monotonic()
        thread.start()
        return thread

    def paced(self, per_second: float) -> Iterator[int]:
        """Yield 1, 2 and so on until the run stops. It makes up for at most a second of delay."""
        due = time.monotonic()
        for number in itertools.count(1):
            due = max(due + 1 / per_second, time.monotonic() - 1)
            self._progress[threading.current_thread()] = due
            if self.stopping.wait(due - time.monotonic()):
                return
            self.unpaused.wait()
            yield number

    def count(self, what: str) -> None:
        """Count a success of this thread."""
        self._progress[threading.current_thread()] = time.monotonic()
        with self._lock:
            self.counts[what] += 1

    def stop(self) -> None:
        """End the turns, and wait for all threads."""
        self.stopping.set()
        self.unpaused.set()
        wait_until(self.check, "all threads end")

    def check(self) -> bool:
        """Raise if a thread has failed or is stuck. Return whether all have ended."""
        running = {it: at for it, at in self._progress.items() if it.is_alive()}
        require(not self._failures, "\n".join(self._failures))
        for thread, at in running.items():
            require(time.monotonic() - at < STALL_SECONDS, f"{thread.name} makes no progress")
        return not running
