"""Records the errors that the clients survive, and how long their calls take."""

from __future__ import annotations

import collections
import contextlib
import threading
import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

CALL_SECONDS_MAX = 60
"""Neither a kill nor a busy machine explains a longer call."""


class Outages:
    """What all clients have noticed of the faults."""

    def __init__(self) -> None:
        """Begin without calls."""
        self.errors = collections.Counter[str]()
        """Of the Python clients, which should hide a kill."""
        self._etcd_errors = collections.Counter[str]()
        self._longest: dict[str, float] = collections.defaultdict(float)
        self._lock = threading.Lock()

    def count(self, kind: str, *, etcd: bool = False) -> None:
        """Count an error."""
        with self._lock:
            (self._etcd_errors if etcd else self.errors)[kind] += 1

    @contextlib.contextmanager
    def tolerated(self, *kinds: type[Exception], etcd: bool = False) -> Iterator[None]:
        """Count and suppress these errors."""
        try:
            yield
        except kinds as error:
            self.count(type(error).__name__, etcd=etcd)

    @contextlib.contextmanager
    def timed(self, what: str) -> Iterator[None]:
        """Measure a call, with all its attempts."""
        start = time.monotonic()
        try:
            yield
        finally:
            with self._lock:
                self._longest[what] = max(self._longest[what], time.monotonic() - start)

    def judge(self, kills: int) -> Iterator[str]:
        """Print the figures, and yield what a busy machine does not explain."""
        for clients, errors in ("Python", self.errors), ("etcd", self._etcd_errors):
            counts = ", ".join(f"{count:,} {kind}" for kind, count in sorted(errors.items()))
            print(f"Errors of the {clients} clients: {counts or 'none'}.")
        longest = sorted(self._longest.items(), key=lambda it: -it[1])
        print("Longest calls:", ", ".join(f"{what} {seconds:.1f} s" for what, seconds in longest))
        for what, seconds in longest:
            if seconds > CALL_SECONDS_MAX:
                yield f"{what} took {seconds:.1f} s, more than {CALL_SECONDS_MAX} s"
        if self.errors.total() > kills:
            yield f"the Python clients had {self.errors.total()} errors in {kills} kills"


outages = Outages()
