"""Upper limits on elapsed time that also hold on a busy machine."""

from __future__ import annotations

import contextlib
import os
import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING

from support.processes import children_of

if TYPE_CHECKING:
    from collections.abc import Iterator

_SAMPLE_SECONDS = 0.1
"""The figures of a thread end with the thread, so a stopwatch reads them at this interval."""


@contextlib.contextmanager
def takes_less_than(seconds: float) -> Iterator[None]:
    """Fail if the block takes so long, not counting the waits for a processor."""
    with Stopwatch() as watch:
        yield
    assert watch.elapsed - watch.delay < seconds, f"took {watch.elapsed} s, {watch.delay} s delayed"


class Stopwatch:
    """Measures a block, and how much of its time the load of the machine can explain.

    Linux counts how long each thread was ready to run, but had no processor. The delay is the sum
    of these times in this process and its descendants, such as replicas and their workers. On an
    idle machine, the delay is near zero. Other systems report no delay.
    """

    def __enter__(self) -> Stopwatch:
        self._before = dict(_waits(os.getpid()))
        self._latest: dict[str, float] = {}
        self._is_over = threading.Event()
        self._sampler = threading.Thread(target=self._sample)
        self._sampler.start()
        self._start = time.monotonic()
        return self

    def __exit__(self, *_: object) -> None:
        self.elapsed = time.monotonic() - self._start
        self._is_over.set()
        self._sampler.join()

    @property
    def delay(self) -> float:
        """The seconds for which threads have waited for a processor since the block began."""
        latest = self._latest
        if not self._is_over.is_set():
            latest = latest | dict(_waits(os.getpid()))
        return sum(seconds - self._before.get(thread, 0) for thread, seconds in latest.items())

    def _sample(self) -> None:
        is_last = False
        while not is_last:
            is_last = self._is_over.wait(_SAMPLE_SECONDS)
            self._latest = self._latest | dict(_waits(os.getpid()))


def _waits(pid: int) -> Iterator[tuple[str, float]]:
    """Yield each thread of a process and its descendants, with its total wait for a processor."""
    # The process or one of its threads may end meanwhile.
    with contextlib.suppress(OSError):
        for thread in list(Path(f"/proc/{pid}/task").iterdir()):
            with contextlib.suppress(OSError):
                yield thread.name, int((thread / "schedstat").read_text().split()[1]) / 1e9
    for child in children_of(pid):
        yield from _waits(child)
